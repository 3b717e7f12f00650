package launcher

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// MemoryMB returns a field of /proc/PID/status, such as VmRSS, or 0 if the process does not run.
func (p *Process) MemoryMB(field string) int {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid()))
	_, rest, _ := strings.Cut(string(text), field+":")
	var kB int
	_, _ = fmt.Sscan(rest, &kB)
	return kB >> 10
}

// CPUTime returns what the process has used so far. It reads the clock of the process, because /proc counts in steps of 10 ms.
func (p *Process) CPUTime() (time.Duration, error) {
	var used unix.Timespec
	clock := ^int32(p.Pid())<<3 | 2 // As in clock_getcpuclockid(3).
	err := unix.ClockGettime(clock, &used)
	return time.Duration(used.Nano()), err
}

// DiskBytes returns the size of the member's files.
func (m *Member) DiskBytes() (size int64) {
	_ = filepath.Walk(m.DataDir, func(_ string, file fs.FileInfo, err error) error {
		if err == nil {
			size += file.Size()
		}
		return nil
	})
	return size
}
