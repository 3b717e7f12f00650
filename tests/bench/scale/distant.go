package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"raftkv/tests/harness/launcher"
)

// distant starts other clusters, whose members reach each other through proxies that delay every byte. 32 callers at the leader
// and 32 at a follower call at random moments. The figures are their median latencies.
func distant(t *trial) string {
	for _, delay := range []time.Duration{40 * time.Millisecond, 300 * time.Millisecond} {
		apart(t, delay)
	}
	return ""
}

// apart measures a cluster with this round trip between its members.
func apart(t *trial, delay time.Duration) {
	var listeners []net.Listener
	config := t.Config
	config.Directory = must(os.MkdirTemp(filepath.Dir(t.Directory), "cluster"))
	config.ProbeTimeout = 3 * time.Second
	config.Proxy = func(address string) string {
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		listeners = append(listeners, listener)
		go proxy(listener, address, delay/2)
		return listener.Addr().String()
	}
	far := serve(launcher.New(config))
	for _, listener := range listeners {
		defer listener.Close()
	}
	defer far.end()
	leading, _ := far.leader()
	clients := []*etcd.Client{far.connect(leading), far.connect((leading + 1) % members)}
	defer clients[0].Close()
	defer clients[1].Close()
	lease := must(far.client.Grant(context.Background(), 100)).ID
	calls := []struct {
		name string
		call func(context.Context, *etcd.Client, int) error
	}{
		{"put", func(ctx context.Context, at *etcd.Client, i int) error {
			_, err := at.Put(ctx, key(i), value(i))
			return err
		}},
		{"get", func(ctx context.Context, at *etcd.Client, i int) error { _, err := at.Get(ctx, key(i)); return err }},
		{"renewal", func(ctx context.Context, at *etcd.Client, _ int) error {
			_, err := at.KeepAliveOnce(ctx, lease)
			return err
		}},
	}
	for _, kind := range calls {
		for at, median := range medians(t, clients, delay, kind.call) {
			unit := fmt.Sprintf("ms for a %s at %s, %v apart", kind.name, []string{"the leader", "a follower"}[at], delay)
			t.figures = append(t.figures, figure{Unit: unit, Value: median.Seconds() * 1000})
		}
	}
}

// medians returns the median latency at each client. The first half of the time is left out.
func medians(t *trial, clients []*etcd.Client, delay time.Duration, call func(context.Context, *etcd.Client, int) error) (all []time.Duration) {
	half := time.Second + 4*delay
	began := time.Now()
	var lock sync.Mutex
	took := make([][]time.Duration, len(clients))
	stop := t.repeat(64, func(ctx context.Context, caller, i int) error {
		time.Sleep(rand.N(2 * delay))
		at, called := caller%len(clients), time.Now()
		err := call(ctx, clients[at], i)
		lock.Lock()
		defer lock.Unlock()
		if time.Since(began) > half {
			took[at] = append(took[at], time.Since(called))
		}
		return err
	})
	time.Sleep(2 * half)
	stop()
	for _, each := range took {
		slices.Sort(each)
		all = append(all, each[len(each)/2])
	}
	return all
}

func proxy(listener net.Listener, address string, delay time.Duration) {
	for {
		from, err := listener.Accept()
		if err != nil {
			return
		}
		to, err := net.Dial("tcp", address)
		if err != nil {
			from.Close()
			continue
		}
		go copyLate(to, from, delay)
		go copyLate(from, to, delay)
	}
}

// copyLate delays bytes but does not limit their rate.
func copyLate(to, from net.Conn, delay time.Duration) {
	type chunk struct {
		bytes []byte
		due   time.Time
	}
	chunks := make(chan chunk, 4096)
	defer close(chunks)
	go func() {
		defer to.Close()
		for next := range chunks {
			time.Sleep(time.Until(next.due))
			_, _ = to.Write(next.bytes)
		}
	}()
	for buffer := make([]byte, 64<<10); ; {
		count, err := from.Read(buffer)
		if err != nil {
			return
		}
		chunks <- chunk{slices.Clone(buffer[:count]), time.Now().Add(delay)}
	}
}
