package main

import (
	"context"
	"syscall"
	"time"

	"raftkv/tests/harness/launcher"
)

// roles maps each of `targets`, and "spare", to a process. The spare is the follower that no load calls.
type roles map[string]*launcher.Member

// A fault runs beside the loads of a round, and leaves all members running.
var faults = map[string]func(running context.Context, members roles){
	"lag": func(_ context.Context, members roles) {
		members["spare"].Kill()
		time.Sleep(*roundTime * 2 / 3)
		must(0, members["spare"].Start())
	},
	// The member misses so much that it needs a snapshot.
	"long-lag": func(running context.Context, members roles) {
		members["spare"].Kill()
		<-running.Done()
		outwriteHeldLog(members["leader"])
		must(0, members["spare"].Start())
	},
	"pause": func(_ context.Context, members roles) {
		_ = members["spare"].Signal(syscall.SIGSTOP) // A member that has ended is reported by OnExit.
		time.Sleep(*roundTime / 2)
		_ = members["spare"].Signal(syscall.SIGCONT)
	},
	"leader-crash": func(_ context.Context, members roles) {
		time.Sleep(*roundTime / 2)
		members["leader"].Kill()
		must(0, members["leader"].Start())
	},
}

// outwriteHeldLog writes more than the 128 MiB of log that a leader keeps for a follower.
func outwriteHeldLog(member *launcher.Member) {
	client := must(launcher.Connect([]*launcher.Member{member}))
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var revision int64
	for written := 0; written < 200 && ctx.Err() == nil; time.Sleep(time.Millisecond) {
		if response, err := client.Put(ctx, "filler", randomText[:megabyte]); err == nil {
			written, revision = written+1, response.Header.Revision
		}
		if written%20 == 0 {
			_, _ = client.Compact(ctx, revision) // This only keeps the data small.
		}
	}
}
