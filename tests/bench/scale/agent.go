package main

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"raftkv/tests/harness/launcher"
)

// agent is a process of `raftkv backup run`, whose archive is a directory.
type agent struct {
	*launcher.Process
	archive string
}

// startAgent returns when the archive has all that the cluster has.
func (t *trial) startAgent() *agent {
	archive := must(os.MkdirTemp(filepath.Dir(t.Directory), "archive"))
	a := &agent{t.startCommand("agent", "backup", "run", archive), archive}
	a.catchUp(t)
	return a
}

// catchUp writes a key, and returns when the archive has it.
func (a *agent) catchUp(t *trial) {
	revision := must(t.client.Put(context.Background(), "archived", "")).Header.Revision
	must(0, a.Await(30*time.Minute, 50*time.Millisecond, func() bool {
		return a.revision("base") > 0 && max(a.revision("base"), a.revision("log")) >= revision
	}))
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
