package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"raftkv/tests/harness/launcher"
)

// roundTrip is large beside the noise of a busy machine.
const roundTrip = 200 * time.Millisecond

// distant starts another cluster, whose members reach each other through proxies that delay every byte. Its figures are round trips.
func distant(t *trial) string {
	var listeners []net.Listener
	config := t.Config
	config.Directory = must(os.MkdirTemp(filepath.Dir(t.Directory), "cluster"))
	config.ProbeTimeout = 3 * time.Second
	config.Proxy = func(address string) string {
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		listeners = append(listeners, listener)
		go proxy(listener, address, roundTrip/2)
		return listener.Addr().String()
	}
	far := serve(launcher.New(config))
	farDoor := config.Proxy(strings.TrimPrefix(strings.TrimPrefix(far.Members[0].ClientURL, "http://"), "https://"))
	for _, listener := range listeners {
		defer listener.Close()
	}
	defer far.end()
	smallCalls(t, far)
	rareCalls(t, far)
	handovers(t, far)
	farClient(t, far, farDoor)
	return ""
}

func (t *trial) addRoundTrips(what string, took time.Duration) {
	t.figures = append(t.figures, figure{Unit: "round trips for " + what, Value: float64(took) / float64(roundTrip)})
}

// usualTime returns the median time of five calls, each after a rest.
func usualTime(rest time.Duration, call func(context.Context)) time.Duration {
	var took []time.Duration
	for range 5 {
		time.Sleep(rest)
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		began := time.Now()
		call(ctx)
		took = append(took, time.Since(began))
		cancel()
	}
	slices.Sort(took)
	return took[len(took)/2]
}

// rareCalls measures single calls at a follower of an idle cluster.
func rareCalls(t, far *trial) {
	leading, _ := far.leader()
	leader, follower := far.connect(leading), far.connect((leading+1)%members)
	defer leader.Close()
	defer follower.Close()
	for _, kilobytes := range []int{100, 1000} {
		took := usualTime(1500*time.Millisecond, func(ctx context.Context) { must(follower.Put(ctx, "large", noise[:1000*kilobytes])) })
		t.addRoundTrips(fmt.Sprintf("a put of %d kB at a follower, after 1.5 s of rest", kilobytes), took)
	}
	events := follower.Watch(context.Background(), "watched")
	t.addRoundTrips("a put at the leader and its event at a follower", usualTime(2*roundTrip, func(ctx context.Context) {
		must(leader.Put(ctx, "watched", "x"))
		<-events
	}))
}

// handovers moves the leadership from member to member.
func handovers(t, far *trial) {
	var clients []*etcd.Client
	var ids []uint64
	for at, member := range far.Members {
		client := far.connect(at)
		defer client.Close()
		clients = append(clients, client)
		ids = append(ids, must(client.Status(context.Background(), member.ClientURL)).Header.MemberId)
	}
	leading, _ := far.leader()
	t.addRoundTrips("a handover and the first put", usualTime(2*time.Second, func(ctx context.Context) {
		next := (leading + 1) % members
		must(clients[leading].MoveLeader(ctx, ids[next]))
		must(clients[next].Put(ctx, "first", "x"))
		leading = next
	}))
}

// farClient calls the leader through `door`, a proxy in front of member 0.
func farClient(t, far *trial, door string) {
	if leading, _ := far.leader(); leading != 0 {
		leader := far.connect(leading)
		defer leader.Close()
		must(leader.MoveLeader(context.Background(), must(leader.Status(context.Background(), far.Members[0].ClientURL)).Header.MemberId))
	}
	client := far.connect(0)
	defer client.Close()
	client.SetEndpoints(door)
	t.addRoundTrips("a far client's put of 100 kB at the leader", usualTime(roundTrip, func(ctx context.Context) {
		must(client.Put(ctx, "large", noise[:100_000]))
	}))
}

// smallCalls lets 32 callers at the leader and 32 at a follower call at random moments, and measures their median latencies.
func smallCalls(t, far *trial) {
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
		for at, median := range medians(t, clients, kind.call) {
			t.addRoundTrips(fmt.Sprintf("a %s at %s", kind.name, []string{"the leader", "a follower"}[at]), median)
		}
	}
}

// medians returns the median latency at each client. The first half of the time is left out.
func medians(t *trial, clients []*etcd.Client, call func(context.Context, *etcd.Client, int) error) (all []time.Duration) {
	half := time.Second + 4*roundTrip
	began := time.Now()
	var lock sync.Mutex
	took := make([][]time.Duration, len(clients))
	stop := t.repeat(64, func(ctx context.Context, caller, i int) error {
		time.Sleep(rand.N(2 * roundTrip))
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
