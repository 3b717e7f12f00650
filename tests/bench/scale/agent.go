package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// agent is a process of `raftkv backup run`, whose archive is a directory.
type agent struct {
	archive string
	process *exec.Cmd
	ended   chan struct{}
}

// startAgent returns when the archive has all that the cluster has.
func (t *trial) startAgent() *agent {
	a := &agent{archive: must(os.MkdirTemp(filepath.Dir(t.directory), "archive")), ended: make(chan struct{})}
	a.process = exec.Command(must(filepath.EvalSymlinks(t.program)), "backup", "run", a.archive, "--address", t.addresses())
	log := must(os.Create(a.archive + ".log"))
	defer log.Close()
	a.process.Stdout, a.process.Stderr = log, log
	a.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(0, a.process.Start())
	go func() {
		_ = a.process.Wait()
		close(a.ended)
	}()
	a.catchUp(t)
	return a
}

func (a *agent) kill() {
	_ = a.process.Process.Kill()
	<-a.ended
}

// catchUp writes a key, and returns when the archive has it.
func (a *agent) catchUp(t *trial) {
	revision := must(t.client.Put(context.Background(), "archived", "")).Header.Revision
	for end := time.Now().Add(30 * time.Minute); a.revision("base") == 0 || max(a.revision("base"), a.revision("log")) < revision; {
		select {
		case <-a.ended:
			panic("the agent has ended:\n" + string(must(os.ReadFile(a.archive+".log"))))
		case <-time.After(50 * time.Millisecond):
		}
		if time.Now().After(end) {
			panic(fmt.Sprint("the archive lacks revision ", revision))
		}
	}
}

// objects returns the paths of one kind of objects, or of all for "*". src/backup/archive/layout.ts describes their names.
func (a *agent) objects(kind string) []string {
	return must(filepath.Glob(filepath.Join(a.archive, "*", kind, "[0-9]*.v[0-9]")))
}

// revision returns the last revision of the bases or the log objects.
func (a *agent) revision(kind string) (last int64) {
	field := map[string]int{"base": 1, "log": 2}[kind]
	for _, path := range a.objects(kind) {
		last = max(last, must(strconv.ParseInt(strings.Split(filepath.Base(path), "-")[field], 10, 64)))
	}
	return last
}
