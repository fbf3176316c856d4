// Runs the setups that its arguments name, until its input ends. ../README.md describes the output.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"
)

const (
	user       = "shop"
	masterName = "mymaster"
	timeout    = 5 * time.Second
	refresh    = 2 * time.Second
	pause      = 2 * time.Second
)

var (
	ctx       = context.Background()
	password  = os.Getenv("CLIENTS_PASSWORD")
	libraries = map[string]func(setup) error{
		"go-redis": startGoRedis,
		"rueidis":  startRueidis,
		"asynq":    startAsynq,
	}
)

// A setup is a library in one mode: plain, cluster, readonly or sentinel.
type setup struct{ name, mode string }

func (s setup) addresses() []string {
	return strings.Split(os.Getenv("CLIENTS_"+strings.ToUpper(s.mode)), ",")
}

func (s setup) key(suffix string) string { return s.name + ":" + suffix }

func (s setup) report(workload, outcome string, detail ...any) {
	fmt.Printf("%s\t%s\t%s\t%q\n", s.name, workload, outcome, fmt.Sprint(detail...))
}

func (s setup) once(workload string, round func() error) {
	s.report(workload, "begin")
	if err := round(); err != nil {
		s.report(workload, "failed", err)
	} else {
		s.report(workload, "done")
	}
}

func (s setup) repeat(workload string, round func() error) {
	s.report(workload, "begin")
	go func() {
		for ; ; time.Sleep(pause) {
			if err := round(); err != nil {
				s.report(workload, "error", err)
			} else {
				s.report(workload, "ok")
			}
		}
	}()
}

// consume calls a blocking function again whenever it returns, as an application's consumer does.
func (s setup) consume(workload string, receive func() error) {
	go func() {
		for {
			if err := receive(); err != nil {
				s.report(workload, "error", err)
				time.Sleep(pause)
			}
		}
	}()
}

func main() {
	for _, name := range os.Args[1:] {
		library, mode, _ := strings.Cut(name, "/")
		s := setup{name, mode}
		s.once("connect", func() error { return libraries[library](s) })
	}
	io.Copy(io.Discard, os.Stdin)
}
