package main

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"

	"raftkv/tests/harness/launcher"
)

const throughputKeys = 10_000

// smallCall is a put or a get of one key.
type smallCall struct {
	name string
	call func(ctx context.Context, client *etcd.Client, key string) error
}

var smallText = fmt.Sprintf("%x", noise[:smallValue/2])

var etcdCalls = []smallCall{
	{"puts", func(ctx context.Context, client *etcd.Client, key string) error {
		_, err := client.Put(ctx, key, smallText)
		return err
	}},
	{"gets", func(ctx context.Context, client *etcd.Client, key string) error {
		_, err := client.Get(ctx, key)
		return err
	}},
	{"local gets", func(ctx context.Context, client *etcd.Client, key string) error {
		_, err := client.Get(ctx, key, etcd.WithSerializable())
		return err
	}},
}

var nativeCalls = []smallCall{
	{"puts of raft.proto", func(ctx context.Context, client *etcd.Client, key string) error {
		return callFrontEnd(ctx, client, "Put", key, smallText)
	}},
	{"gets of raft.proto", func(ctx context.Context, client *etcd.Client, key string) error {
		return callFrontEnd(ctx, client, "Get", key)
	}},
}

// callFrontEnd calls the service FrontEnd with strings as the fields 1, 2 and so on. As unknown fields, they need no generated code.
func callFrontEnd(ctx context.Context, client *etcd.Client, method string, texts ...string) error {
	const errorField, codeField = 2, 16
	var fields []byte
	for at, text := range texts {
		fields = protowire.AppendTag(fields, protowire.Number(at+1), protowire.BytesType)
		fields = protowire.AppendString(fields, text)
	}
	var request, reply emptypb.Empty
	request.ProtoReflect().SetUnknown(fields)
	if err := client.ActiveConnection().Invoke(ctx, "/raft.FrontEnd/"+method, &request, &reply); err != nil {
		return err
	}
	for rest := reply.ProtoReflect().GetUnknown(); len(rest) > 0; {
		number, _, length := protowire.ConsumeField(rest)
		if number == errorField || number == codeField {
			return fmt.Errorf("refused: %q", rest)
		}
		rest = rest[length:]
	}
	return nil
}

// saturate repeats a call over up to eight connections for -load. It returns the calls per second, and their 99th percentile.
func (t *trial) saturate(target *launcher.Member, c smallCall, callers int) (rate figure, p99Ms float64) {
	clients := make([]*etcd.Client, min(8, callers))
	for i := range clients {
		clients[i] = must(launcher.Connect([]*launcher.Member{target}))
		defer clients[i].Close()
	}
	latencies := make([][]float64, callers)
	unit := fmt.Sprintf("calls/s: %s, %d at a time", c.name, callers)
	rate = t.inSpans(*loadFor, unit, true, func(span time.Duration) float64 {
		stop := t.repeat(callers, func(ctx context.Context, caller, i int) error {
			began := time.Now()
			err := c.call(ctx, clients[caller%len(clients)], key(i%throughputKeys))
			latencies[caller] = append(latencies[caller], time.Since(began).Seconds()*1000)
			return err
		})
		time.Sleep(span)
		return stop()
	})
	return rate, p99(slices.Concat(latencies...))
}

// filledLeader writes the keys that saturate uses, and returns the leader.
func (t *trial) filledLeader() *launcher.Member {
	t.each(throughputKeys, func(ctx context.Context, i int) error {
		_, err := t.client.Put(ctx, key(i), smallText)
		return err
	})
	leader, _ := t.leader()
	return t.Members[leader]
}

// throughput measures small calls at the leader.
func throughput(t *trial) string {
	leader := t.filledLeader()
	for _, c := range etcdCalls {
		for _, callers := range []int{1, 64, 256} {
			rate, p99Ms := t.saturate(leader, c, callers)
			unit := fmt.Sprintf("ms, 99th percentile: %s, %d at a time", c.name, callers)
			t.figures = append(t.figures, rate, figure{Unit: unit, Value: p99Ms})
		}
	}
	return ""
}

// frontendCost compares the calls of both APIs through a frontend with those at the leader.
func frontendCost(program, directory string) (goals []goal) {
	t := launch(directory, program, members)
	defer t.end()
	leader := t.filledLeader()
	// The link named etcd would run a member.
	t.Command[0] = must(filepath.EvalSymlinks(t.Command[0]))
	frontend := must(t.Frontend(10 * time.Second))
	must(0, frontend.Start())
	defer frontend.Kill()
	must(0, frontend.AwaitReady(startTimeout))
	for _, c := range slices.Concat(nativeCalls, etcdCalls) {
		direct, _ := t.saturate(leader, c, 64)
		routed, _ := t.saturate(frontend, c, 64)
		failed := t.failed.Swap(0)
		measured := fmt.Sprintf("%.2f (%.0f / %.0f calls/s), %d failed", routed.Value/direct.Value, routed.Value, direct.Value, failed)
		goals = append(goals, goal{c.name + " through a frontend, beside those at the leader", "0 failed", measured, failed == 0})
	}
	return goals
}
