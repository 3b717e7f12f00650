package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"raftkv/tests/harness/launcher"
)

// roles maps each of `targets`, and "spare", to a process. The spare is the follower that no load calls.
type roles map[string]*launcher.Member

// A fault, or an agent, runs beside the loads of a round, and leaves all members running.
var faults = map[string]func(running context.Context, s *site, members roles){
	"lag": func(_ context.Context, _ *site, members roles) {
		members["spare"].Kill()
		time.Sleep(*roundTime * 2 / 3)
		must(0, members["spare"].Start())
	},
	// The member misses so much that it needs a snapshot.
	"long-lag": func(running context.Context, _ *site, members roles) {
		members["spare"].Kill()
		<-running.Done()
		outwriteHeldLog(members["leader"])
		must(0, members["spare"].Start())
	},
	"pause": func(_ context.Context, _ *site, members roles) {
		_ = members["spare"].Signal(syscall.SIGSTOP) // A member that has ended is reported by OnExit.
		time.Sleep(*roundTime / 2)
		_ = members["spare"].Signal(syscall.SIGCONT)
	},
	"leader-crash": func(_ context.Context, _ *site, members roles) {
		time.Sleep(*roundTime / 2)
		members["leader"].Kill()
		must(0, members["leader"].Start())
	},
	"backup-agent":  runBackupAgent,
	"standby-agent": runStandby,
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

// runBackupAgent fills a new archive, and goes on for a while after the loads, so that the agent also works through a backlog.
func runBackupAgent(running context.Context, s *site, _ roles) {
	archive := filepath.Join(s.Directory, "archive")
	command := func(verb string) *launcher.Process {
		secret := filepath.Join(s.Members[0].DataDir, "secret")
		return launcher.NewProcess(s.Directory, "backup-agent", s.Command[0], "backup", verb, archive, "--address", s.Addresses(), "--secret", secret)
	}
	s.runAgent(running, command("run"))
	forget := command("forget")
	must(0, forget.Start())
	_ = forget.Wait() // If this fails, the members only keep more log files.
	must(0, os.RemoveAll(archive))
}

func runStandby(running context.Context, s *site, _ roles) {
	standby := launcher.New(launcher.Config{Command: s.Command, Directory: s.Directory, Prefix: "standby", Size: 1, ProbeTimeout: s.ProbeTimeout})
	member := standby.Members[0]
	defer os.RemoveAll(member.DataDir)
	defer s.confine(member.Process)()
	must(0, member.Start())
	must(0, member.AwaitReady(startTimeout))
	s.runAgent(running, launcher.NewProcess(s.Directory, "standby-agent", s.Command[0], "follow", "run", s.Addresses(), "--address", standby.Addresses()))
}

func (s *site) runAgent(running context.Context, agent *launcher.Process) {
	defer s.confine(agent)()
	must(0, agent.Start())
	stopWatching := watchMemory(agent)
	<-running.Done()
	time.Sleep(*roundTime / 2)
	fmt.Printf("%s: at most %v MiB\n", agent.Name, stopWatching())
}
