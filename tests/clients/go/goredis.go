package main

import (
	"context"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

type goRedisClient struct{ redis.UniversalClient }

func connectGoRedis(s setup) redis.UniversalClient {
	options := redis.UniversalOptions{Addrs: s.addresses(), Username: user, Password: password, MaxRetries: -1}
	switch s.mode {
	case "plain":
		return redis.NewClient(options.Simple())
	case "sentinel":
		options.MasterName = masterName
		return redis.NewFailoverClient(options.Failover())
	}
	cluster := options.Cluster()
	cluster.ClusterStateReloadInterval = refresh
	cluster.RouteRandomly = s.mode == "readonly"
	return redis.NewClusterClient(cluster)
}

func startGoRedis(s setup) error {
	c := connectGoRedis(s)
	s.startWorkloads(goRedisClient{c})
	locks := redsync.New(goredis.NewPool(c))
	s.locks(func(name string) (lease, error) {
		// redsync's timeout is 5% of the expiry.
		mutex := locks.NewMutex(name, redsync.WithExpiry(20*timeout))
		return lease{
			held:    func() bool { return time.Now().Before(mutex.Until()) },
			release: func() { mutex.Unlock() },
		}, mutex.TryLock()
	})
	if cluster, ok := c.(*redis.ClusterClient); ok {
		ping := func(ctx context.Context, master *redis.Client) error { return master.Ping(ctx).Err() }
		s.repeat("all-masters", func() error { return cluster.ForEachMaster(ctx, ping) })
	}
	return nil
}

func (c goRedisClient) incr(key string) (int64, error) { return c.Incr(ctx, key).Result() }

func (c goRedisClient) get(key string) (int64, error) { return c.Get(ctx, key).Int64() }

func (c goRedisClient) publish(channel, message string) error {
	return c.Publish(ctx, channel, message).Err()
}

func (c goRedisClient) listen(channel string, receive func(string)) error {
	for message := range c.Subscribe(ctx, channel).Channel() {
		receive(message.Payload)
	}
	return redis.ErrClosed
}

func (c goRedisClient) enqueue(queue, taken, job string) (int64, error) {
	return c.Eval(ctx, enqueueScript, []string{queue, taken}, job).Int64()
}

func (c goRedisClient) take(queue, taken string) (string, error) {
	job, err := c.BLMove(ctx, queue, taken, "RIGHT", "LEFT", 3*time.Second).Result()
	if err == redis.Nil {
		return "", nil
	}
	return job, err
}
