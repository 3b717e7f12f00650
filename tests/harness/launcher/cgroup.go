package launcher

import (
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// LimitMemory makes every later start of the process happen in a control group with this much memory. It needs root.
func (p *Process) LimitMemory(bytes int) (undo func() error, err error) {
	return p.InCgroup("memory", "memory.limit_in_bytes", "memory.max", bytes)
}

// InCgroup makes every later start of the process happen in a new control group with one limit, whose file has another name in each
// version of cgroups. Call undo after the process has ended.
func (p *Process) InCgroup(controller, fileV1, fileV2 string, limit int) (undo func() error, err error) {
	parent, file := filepath.Join("/sys/fs/cgroup", controller), fileV1
	if _, err := os.Stat(parent); err != nil {
		parent, file = "/sys/fs/cgroup", fileV2
	}
	group, err := os.MkdirTemp(parent, "raftkv-")
	if err != nil {
		return nil, err
	}
	p.Args = append([]string{"sh", "-c", `echo $$ >"$0"/cgroup.procs && exec "$@"`, group}, p.Args...)
	return func() error { return removeWhenEmpty(group) }, os.WriteFile(filepath.Join(group, file), fmt.Append(nil, limit), 0)
}

// removeWhenEmpty waits for the children of a killed process, which end by themselves.
func removeWhenEmpty(group string) error {
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		if err := os.Remove(group); err == nil || time.Now().After(deadline) {
			return err
		}
	}
}
