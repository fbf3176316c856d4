// Checks go-tarantool and its pool against proxies in front of examples/tarantool/tokens.lua.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"math"
	"os"
	"time"

	"github.com/tarantool/go-iproto"
	"github.com/tarantool/go-tarantool/v3"
	"github.com/tarantool/go-tarantool/v3/pool"
)

const (
	timeout    = 10 * time.Second
	tokenCount = 100
	jobCount   = 10
)

// A sender is a connection or a pool.
type sender func(tarantool.Request) tarantool.Future

func (send sender) call(procedure string, args ...any) tarantool.Future {
	return send(tarantool.NewCallRequest(procedure).Args(args))
}

func check(step string, err error) {
	if err != nil {
		log.Fatalf("%s: %v", step, err)
	}
}

// result returns the first value of a reply, or nil if there is none.
func result(step string, reply tarantool.Future) any {
	values, err := reply.Get()
	check(step, err)
	if len(values) == 0 {
		return nil
	}
	return values[0]
}

func expect(step string, reply tarantool.Future, want any) {
	if got := result(step, reply); got != want {
		log.Fatalf("%s: got %v, want %v", step, got, want)
	}
}

func await(failure string, condition func() bool) {
	for deadline := time.Now().Add(timeout); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			log.Fatal(failure)
		}
	}
}

// checkTokens pipelines its calls, so that the replies of different groups can arrive out of order.
func checkTokens(send sender) {
	keys := []any{7, -7, int64(math.MinInt64), uint64(math.MaxUint64), []byte("go:\xff"), "{go}:tagged"}
	for i := range tokenCount {
		keys = append(keys, fmt.Sprint("go:", i))
	}
	tokens := make([]string, len(keys))
	replies := make([]tarantool.Future, len(keys))
	for i, key := range keys {
		tokens[i] = rand.Text()
		replies[i] = send.call("put", key, tokens[i])
	}
	for i, key := range keys {
		result("put", replies[i])
		replies[i] = send.call("get", key)
	}
	for i, key := range keys {
		expect(fmt.Sprint("get ", key), replies[i], tokens[i])
		await("the replica did not catch up", func() bool { return result("peek", send.call("peek", key)) == tokens[i] })
	}
	expect("get a missing key", send.call("get", rand.Text()), nil)
}

// checkQueue needs a single connection, because only the session that took a job can acknowledge it.
func checkQueue(send sender) {
	pending := map[any]bool{}
	for i := range jobCount {
		key := fmt.Sprint("go:", i)
		result("put", send.call("put", key, "due", 0))
		pending[key] = true
	}
	await("some jobs were not delivered", func() bool {
		if key := result("take", send.call("take", 0.05)); key != nil {
			expect("ack", send.call("ack", key, "fresh"), true)
			expect("second ack", send.call("ack", key, "fresh"), false)
			delete(pending, key)
		}
		return len(pending) == 0
	})
}

func checkProcedureError(send sender) {
	_, err := send.call("take", "not a number").Get()
	if failure, ok := errors.AsType[tarantool.ServerError](err); !ok || failure.Code != iproto.ER_PROC_LUA {
		log.Fatalf("take with an invalid timeout: got %v, want a Lua error", err)
	}
}

func checkConnection(instance pool.Instance) {
	log.SetPrefix(instance.Name + ": ")
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	connection, err := tarantool.Connect(ctx, instance.Dialer, instance.Opts)
	check("connect", err)
	result("ping", connection.Do(tarantool.NewPingRequest()))
	checkProcedureError(connection.Do)
	checkTokens(connection.Do)
	checkQueue(connection.Do)
	check("close", connection.Close())
}

func checkPool(instances []pool.Instance) {
	log.SetPrefix("pool: ")
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	proxies, err := pool.New(ctx, instances)
	check("connect", err)
	for _, instance := range instances {
		await(instance.Name+" does not count as writable", func() bool {
			info := proxies.Info()[instance.Name]
			return info.ConnectedNow && info.Role == pool.RoleMaster
		})
	}
	for _, mode := range []pool.Mode{pool.ModeRW, pool.ModePreferRO, pool.ModeAny} {
		checkTokens(func(request tarantool.Request) tarantool.Future { return proxies.Do(request, mode) })
	}
	check("close", proxies.Close())
}

func main() {
	log.SetFlags(0)
	password := os.Getenv("TOKENS_PASSWORD")
	if len(os.Args) < 2 || password == "" {
		log.Fatalf("usage: TOKENS_PASSWORD=... %s ADDRESS...", os.Args[0])
	}
	var instances []pool.Instance
	for _, address := range os.Args[1:] {
		instance := pool.Instance{
			Name:   address,
			Dialer: tarantool.NetDialer{Address: address, User: "app", Password: password},
			Opts:   tarantool.Opts{Timeout: timeout},
		}
		checkConnection(instance)
		instances = append(instances, instance)
	}
	checkPool(instances)
	fmt.Println("ok")
}
