package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"raftkv/tests/harness/launcher"
)

type activity struct {
	name      string
	perSecond float64
	run       func(ctx context.Context, t *trial, n int) error
}

// activities create and remove keys, leases, watches, locks and connections, so that the live data stays the same.
var activities = []activity{
	{"keys", 10, func(ctx context.Context, t *trial, n int) error {
		ops := []etcd.Op{etcd.OpDelete(fmt.Sprintf("/pods/%d/", n-200), etcd.WithPrefix())}
		for i := range 20 {
			ops = append(ops, etcd.OpPut(fmt.Sprintf("/pods/%d/%d", n, i), noise[:1000]))
		}
		_, err := t.client.Txn(ctx).Then(ops...).Commit()
		return err
	}},
	{"leases", 5, func(ctx context.Context, t *trial, n int) error {
		lease, err := t.client.Grant(ctx, 5)
		if err == nil {
			_, err = t.client.Put(ctx, fmt.Sprint("/events/", n), noise[:1000], etcd.WithLease(lease.ID))
		}
		return err
	}},
	{"watches", 20, func(ctx context.Context, t *trial, n int) error {
		return awaitWatch(ctx, t.client, fmt.Sprint("/w/", n))
	}},
	{"locks", 1, func(ctx context.Context, t *trial, n int) error {
		session, err := concurrency.NewSession(t.client, concurrency.WithContext(ctx))
		if err != nil {
			return err
		}
		defer session.Close()
		return concurrency.NewMutex(session, fmt.Sprint("/locks/", n)).Lock(ctx)
	}},
	{"connections", 5, func(ctx context.Context, t *trial, n int) error {
		other := t.connect(n % members)
		defer other.Close()
		return awaitWatch(ctx, other, "/pods/")
	}},
	{"abandoned", 0.5, func(ctx context.Context, t *trial, _ int) error {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Millisecond)
		defer cancel()
		_, _ = t.client.Get(ctx, "/pods/", etcd.WithPrefix())
		return nil
	}},
	{"scrapes", 0.5, func(_ context.Context, t *trial, n int) error {
		response, err := http.Get(t.Members[n%members].ClientURL + "/metrics")
		if err != nil {
			return err
		}
		defer response.Body.Close()
		_, err = io.Copy(io.Discard, response.Body)
		return err
	}},
	{"compactions", 1.0 / 30, func(ctx context.Context, t *trial, _ int) error {
		now, err := t.client.Put(ctx, "compacted", "")
		if err == nil {
			_, err = t.client.Compact(ctx, now.Header.Revision)
		}
		return err
	}},
}

func awaitWatch(ctx context.Context, client *etcd.Client, prefix string) error {
	first := <-client.Watch(ctx, prefix, etcd.WithPrefix(), etcd.WithCreatedNotify())
	if !first.Created {
		return fmt.Errorf("the watch was not created: %v", first.Err())
	}
	return first.Err()
}

var resources = []struct {
	name string
	of   func(*launcher.Member) int
}{
	{"anonymous MB", func(m *launcher.Member) int { return m.MemoryMB("RssAnon") }},
	{"descriptors", func(m *launcher.Member) int { return len(must(os.ReadDir(fmt.Sprintf("/proc/%d/fd", m.Pid())))) }},
	{"MB of disk", func(m *launcher.Member) int { return int(m.DiskBytes() >> 20) }},
}

// endurance compares what the largest member needs in the last quarter of a long run with the second quarter.
func endurance(program, directory string) (goals []goal) {
	const samples, mostGrowth = 1000, 1.15
	t := launch(directory, program, members)
	defer t.end()
	running, stop := context.WithCancel(context.Background())
	var load sync.WaitGroup
	load.Go(func() {
		for range t.client.Watch(running, "/", etcd.WithPrefix(), etcd.WithPrevKV()) {
		}
		if running.Err() == nil {
			panic("the watch of all keys has ended")
		}
	})
	for _, a := range activities {
		load.Go(func() { a.repeat(running, t) })
	}
	used := make([][samples]int, len(resources))
	for sample := range samples {
		time.Sleep(*endureFor / samples)
		for at, resource := range resources {
			for _, member := range t.Members {
				used[at][sample] = max(used[at][sample], resource.of(member))
			}
		}
	}
	stop()
	load.Wait()
	middle := func(values []int) int { return slices.Sorted(slices.Values(values))[len(values)/2] }
	for at, resource := range resources {
		early, late := middle(used[at][samples/4:samples/2]), middle(used[at][samples*3/4:])
		goals = append(goals, goal{
			What:     resource.name + " in the second and in the last quarter",
			Goal:     fmt.Sprintf("at most %v times as much", mostGrowth),
			Measured: fmt.Sprint(early, " and ", late),
			IsMet:    float64(late) <= mostGrowth*float64(early),
		})
	}
	return append(goals, goal{"failed calls", "0", fmt.Sprint(t.failed.Load(), t.firstError.Load()), t.failed.Load() == 0})
}

func (a activity) repeat(running context.Context, t *trial) {
	ticks := time.Tick(time.Duration(float64(time.Second) / a.perSecond))
	for n := 0; ; n++ {
		select {
		case <-running.Done():
			return
		case <-ticks:
			t.try(func(ctx context.Context) error {
				if err := a.run(ctx, t, n); err != nil {
					return fmt.Errorf("%s: %w", a.name, err)
				}
				return nil
			})
		}
	}
}
