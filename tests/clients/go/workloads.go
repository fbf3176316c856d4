package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync/atomic"
	"time"
)

// Taken jobs stay in a second list, so the sum of the lengths counts every job.
const enqueueScript = "return redis.call('LPUSH', KEYS[1], ARGV[1]) + redis.call('LLEN', KEYS[2])"

// One hash tag in each quarter of the slots reaches every master. The key without a tag varies the shard.
var tags = []string{"{a}", "{b}", "{c}", "{d}", ""}

// A client is what the common workloads need from a library.
type client interface {
	incr(key string) (int64, error)
	get(key string) (int64, error)
	publish(channel, message string) error
	listen(channel string, receive func(string)) error
	enqueue(queue, taken, job string) (int64, error)
	// take returns "" if no job arrives in time.
	take(queue, taken string) (string, error)
}

// A counter has one writer, so each reply exceeds the last by 1, plus at most 1 for each error in between.
// A timeout does not cancel a request that was sent, so that request may also take effect after a later one.
type counter struct{ last, unknown, abandoned int64 }

func (c *counter) check(s setup, workload string, value int64, err error) error {
	if err != nil {
		c.unknown++
		if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) {
			c.abandoned++
		}
		return err
	}
	if value <= c.last {
		s.report(workload, "lost", value, " follows ", c.last)
	} else if value > c.last+c.unknown+1 {
		s.report(workload, "doubled", value, " follows ", c.last)
	}
	unapplied := c.last + c.unknown + 1 - value
	abandoned := max(0, min(c.abandoned, unapplied))
	*c = counter{last: value, unknown: abandoned, abandoned: abandoned}
	return nil
}

func await(failure string, condition func() bool) error {
	for deadline := time.Now().Add(timeout); !condition(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			return errors.New(failure)
		}
	}
	return nil
}

// deliveries sends a new message in each round, and waits for it to be passed to the returned function.
func (s setup) deliveries(workload string, send func(string) error) (receive func(string)) {
	var received atomic.Value
	sent := 0
	s.repeat(workload, func() error {
		sent++
		message := strconv.Itoa(sent)
		if err := send(message); err != nil {
			return err
		}
		return await("not delivered", func() bool { return received.Load() == message })
	})
	return func(message string) { received.Store(message) }
}

func (s setup) startWorkloads(c client) {
	s.counters(c)
	s.cache(c)
	s.subscriber(c)
	s.queue(c)
}

func (s setup) counters(c client) {
	counters := make([]counter, len(tags))
	s.repeat("counter", func() error {
		for i, tag := range tags {
			value, err := c.incr(s.key("counter" + tag))
			if err := counters[i].check(s, "counter", value, err); err != nil {
				return err
			}
		}
		return nil
	})
}

func (s setup) cache(c client) {
	readOwnWrite := func(workload string) error {
		written, err := c.incr(s.key(workload))
		if err != nil {
			return err
		}
		read, err := c.get(s.key(workload))
		if err == nil && read < written {
			s.report(workload, "stale", "read ", read, " after writing ", written)
		}
		return err
	}
	s.repeat("cache", func() error { return readOwnWrite("cache") })
	if s.mode == "readonly" {
		s.once("fresh-reads", func() error {
			for range 50 {
				if err := readOwnWrite("fresh-reads"); err != nil {
					return err
				}
			}
			return nil
		})
	}
}

func (s setup) localCache(c client, getCached func(key string) (int64, error)) {
	key := s.key("local-cache")
	s.repeat("local-cache", func() error {
		written, err := c.incr(key)
		if err != nil {
			return err
		}
		return await("not invalidated", func() bool {
			read, err := getCached(key)
			return err == nil && read >= written
		})
	})
}

func (s setup) subscriber(c client) {
	channel := s.key("news")
	receive := s.deliveries("subscriber", func(message string) error { return c.publish(channel, message) })
	s.consume("subscriber", func() error { return c.listen(channel, receive) })
}

func (s setup) queue(c client) {
	queue := "{" + s.name + "}:jobs"
	taken := queue + ":taken"
	var jobs counter
	receive := s.deliveries("queue", func(job string) error {
		total, err := c.enqueue(queue, taken, job)
		return jobs.check(s, "queue", total, err)
	})
	s.consume("queue", func() error {
		job, err := c.take(queue, taken)
		if job != "" {
			receive(job)
		}
		return err
	})
}

// A lease tells whether the library still considers a lock held, and releases it.
type lease struct {
	held    func() bool
	release func()
}

func (s setup) locks(tryLock func(name string) (lease, error)) {
	round := 0
	s.repeat("lock", func() error {
		round++
		name := s.key(fmt.Sprint("lock", round))
		first, err := tryLock(name)
		if err != nil {
			return err
		}
		defer first.release()
		if second, err := tryLock(name); err == nil {
			defer second.release()
			if first.held() {
				s.report("lock", "wrong", "two holders")
			}
		}
		return nil
	})
}
