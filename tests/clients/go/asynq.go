package main

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hibiken/asynq"
)

func startAsynq(s setup) error {
	connection := connectGoRedis(s)
	producer := asynq.NewClientFromRedisClient(connection)
	inspector := asynq.NewInspectorFromRedisClient(connection)
	acknowledged := ""
	receive := s.deliveries("queue", func(id string) error {
		// With Retention, a task exists in some state, even if its worker never got the reply that dequeued it.
		if acknowledged != "" {
			_, err := inspector.GetTaskInfo(s.name, acknowledged)
			if errors.Is(err, asynq.ErrTaskNotFound) {
				s.report("queue", "lost", "task ", acknowledged)
			} else if err != nil {
				return err
			}
		}
		task := asynq.NewTask("job", []byte(id))
		_, err := producer.Enqueue(task, asynq.Queue(s.name), asynq.TaskID(id), asynq.Retention(time.Hour))
		if err == nil {
			acknowledged = id
		}
		return err
	})

	var started sync.Map
	config := asynq.Config{Concurrency: 1, Queues: map[string]int{s.name: 1}}
	worker := asynq.NewServerFromRedisClient(connection, config)
	return worker.Start(asynq.HandlerFunc(func(ctx context.Context, task *asynq.Task) error {
		id := string(task.Payload())
		// Asynq retries a task whose lease has expired, and counts that.
		retries, _ := asynq.GetRetryCount(ctx)
		if _, seen := started.LoadOrStore(id, true); seen && retries == 0 {
			s.report("queue", "doubled", "task ", id)
		}
		receive(id)
		return nil
	}))
}
