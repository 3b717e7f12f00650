package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
)

const loadTime = 5 * time.Second

// repeat starts callers that call without a pause. The function that it returns stops them, and returns their calls per second.
func (t *trial) repeat(callers int, call func(ctx context.Context, caller, i int) error) (stop func() float64) {
	var next, succeeded atomic.Int64
	var isStopped atomic.Bool
	var running sync.WaitGroup
	began := time.Now()
	for caller := range callers {
		running.Go(func() {
			for !isStopped.Load() {
				i := int(next.Add(1))
				t.try(func(ctx context.Context) error {
					err := call(ctx, caller, i)
					if err == nil {
						succeeded.Add(1)
					}
					return err
				})
			}
		})
	}
	return func() float64 {
		isStopped.Store(true)
		running.Wait()
		return float64(succeeded.Load()) / time.Since(began).Seconds()
	}
}

// spread returns clients with one connection each, to the members in turn, and a function that closes them.
func (t *trial) spread(count int) (clients []*etcd.Client, closeAll func()) {
	for i := range count {
		clients = append(clients, t.connect(i%members))
	}
	return clients, func() {
		for _, client := range clients {
			client.Close()
		}
	}
}

// pause stops the leader's process for half a second. Its result is the number of elections.
func pause(t *trial) string {
	member, term := t.leader()
	process := t.Members[member]
	must(0, process.Signal(syscall.SIGSTOP))
	time.Sleep(500 * time.Millisecond)
	must(0, process.Signal(syscall.SIGCONT))
	time.Sleep(time.Second)
	_, termAfter := t.leader()
	t.figures = []figure{{Unit: "elections", Value: float64(termAfter - term)}}
	return ""
}

// crowd keeps 20 calls in flight on each of 50 connections, half of them puts. The bystander is the light client.
func crowd(t *trial) string {
	clients, closeAll := t.spread(50)
	defer closeAll()
	call := func(ctx context.Context, caller, i int) (err error) {
		client, k := clients[caller%len(clients)], fmt.Sprint("/crowd/", i/2%100)
		if i%2 == 0 {
			_, err = client.Put(ctx, k, "10.0.0.1:80")
		} else {
			_, err = client.Get(ctx, k)
		}
		return err
	}
	t.figures = []figure{t.inSpans(loadTime, "calls/s", true, func(span time.Duration) float64 {
		stop := t.repeat(20*len(clients), call)
		time.Sleep(span)
		return stop()
	})}
	return ""
}

// readers lets ten clients read 100 keys of 50 kB in one call, again and again, while another client watches a key.
func readers(t *trial) string {
	const count, size = 100, 50_000
	t.each(count, func(ctx context.Context, i int) error {
		_, err := t.client.Put(ctx, fmt.Sprint("/large/", i), noise[i*size:][:size])
		return err
	})
	clients, closeAll := t.spread(10)
	defer closeAll()
	t.began = time.Now()
	read := func(ctx context.Context, caller, _ int) error {
		all, err := clients[caller].Get(ctx, "/large/", etcd.WithPrefix())
		if err == nil && len(all.Kvs) != count {
			return fmt.Errorf("a read returned %d keys", len(all.Kvs))
		}
		return err
	}
	var delays []float64
	t.figures = []figure{t.inSpans(loadTime, "MB/s", true, func(span time.Duration) float64 {
		stop := t.repeat(len(clients), read)
		delays = append(delays, t.watchDelays(span)...)
		return stop() * count * size / 1e6
	})}
	slices.Sort(delays)
	if len(delays) > 0 {
		t.figures = append(t.figures,
			figure{Unit: "ms watch delay, median", Value: delays[len(delays)/2]},
			figure{Unit: "ms watch delay, longest", Value: delays[len(delays)-1]})
	}
	return ""
}

// watchDelays writes a key again and again. It returns the milliseconds from the start of each put to its event.
func (t *trial) watchDelays(span time.Duration) (delays []float64) {
	member, _ := t.leader()
	watcher := t.connect(member)
	defer watcher.Close()
	events := watcher.Watch(context.Background(), "/watched", etcd.WithCreatedNotify())
	<-events
	for i, end := 0, time.Now().Add(span); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		t.try(func(ctx context.Context) error {
			i++
			sent, mark := time.Now(), strconv.Itoa(i)
			if _, err := t.client.Put(ctx, "/watched", mark); err != nil {
				return err
			}
			for {
				select {
				case <-ctx.Done():
					return ctx.Err()
				case response, isOpen := <-events:
					if !isOpen {
						return fmt.Errorf("the watch has ended")
					}
					if slices.ContainsFunc(response.Events, func(e *etcd.Event) bool { return string(e.Kv.Value) == mark }) {
						delays = append(delays, time.Since(sent).Seconds()*1000)
						return nil
					}
				}
			}
		})
	}
	return delays
}
