package main

import (
	"context"
	"time"

	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"
)

type rueidisClient struct{ rueidis.Client }

func rueidisOptions(s setup) rueidis.ClientOption {
	options := rueidis.ClientOption{InitAddress: s.addresses(), Username: user, Password: password}
	switch s.mode {
	case "sentinel":
		options.Sentinel.MasterSet = masterName
		options.Sentinel.Dialer.KeepAlive = time.Second
	case "readonly":
		options.SendToReplicas = func(command rueidis.Completed) bool { return command.IsReadOnly() }
	}
	return options
}

func startRueidis(s setup) error {
	connection, err := rueidis.NewClient(rueidisOptions(s))
	if err != nil {
		return err
	}
	c := rueidisClient{connection}
	s.startWorkloads(c)
	s.localCache(c, func(key string) (int64, error) {
		return c.DoCache(ctx, c.B().Get().Key(key).Cache(), time.Hour).AsInt64()
	})
	locker, err := rueidislock.NewLocker(rueidislock.LockerOption{
		ClientOption:   rueidisOptions(s),
		KeyMajority:    1,
		NoLoopTracking: true,
		TryNextAfter:   timeout,
	})
	if err != nil {
		return err
	}
	s.locks(func(name string) (lease, error) {
		holder, release, err := locker.TryWithContext(ctx, name)
		return lease{held: func() bool { return holder.Err() == nil }, release: release}, err
	})
	return nil
}

func (c rueidisClient) call(command rueidis.Completed) rueidis.RedisResult {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return c.Do(limited, command)
}

func (c rueidisClient) incr(key string) (int64, error) {
	return c.call(c.B().Incr().Key(key).Build()).AsInt64()
}

func (c rueidisClient) get(key string) (int64, error) {
	return c.call(c.B().Get().Key(key).Build()).AsInt64()
}

func (c rueidisClient) publish(channel, message string) error {
	return c.call(c.B().Publish().Channel(channel).Message(message).Build()).Error()
}

func (c rueidisClient) listen(channel string, receive func(string)) error {
	subscribe := c.B().Subscribe().Channel(channel).Build()
	return c.Receive(ctx, subscribe, func(message rueidis.PubSubMessage) { receive(message.Message) })
}

func (c rueidisClient) enqueue(queue, taken, job string) (int64, error) {
	return c.call(c.B().Eval().Script(enqueueScript).Numkeys(2).Key(queue, taken).Arg(job).Build()).AsInt64()
}

func (c rueidisClient) take(queue, taken string) (string, error) {
	job, err := c.call(c.B().Blmove().Source(queue).Destination(taken).Right().Left().Timeout(3).Build()).ToString()
	if rueidis.IsRedisNil(err) {
		return "", nil
	}
	return job, err
}
