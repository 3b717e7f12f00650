package main

// With `-follow`, the calls go only to three members of etcd, and three members of RaftKV follow them with `raftkv
// follow run`. The calls include transactions that change a key twice, leases that expire, compactions, and changes of
// users and of authentication. In each round, the follower, or one or all members of a side, are killed under these
// calls. Sometimes a second follower runs while the first is paused or killed, and sometimes etcd compacts revisions
// that the standby lacks. In every tenth round, these revisions delete all keys. If the follower then stops because it
// cannot tell deleted keys from lost ones, the differ runs `--reload`.
//
// After each round, the differ reads both sides itself. It compares the events of the round in their order, all fields
// of the keys at several revisions, the leases with their granted TTLs and keys, and the users, passwords and roles.
// The run also fails if `raftkv follow status` reports a difference, or if the standby loads a snapshot that no
// compaction explains. It ends with a takeover under writes, compares each member with etcd's last state, and prints
// the numbers of comparisons, kills and loads. A seed does not repeat a run, because timing decides which calls fail.
//
//	make differ ARGS="-follow -for 10m"
//	make differ ARGS="-follow -for 10m -etcd /usr/bin/etcd"    # another version of etcd

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// A following is a cluster of etcd that gets random calls, and its standby. Each step is a round of calls with a fault, and a comparison.
type following struct {
	*writer
	standby []*member
	// The first always runs between rounds, the second sometimes.
	followers            [2]*member
	raftkv, passwordFile string
	// The revision of the last comparison, and the number of snapshots that were loaded until then.
	compared int64
	loads    int
	// The Raft term of etcd at the last comparison.
	comparedTerm uint64
}

// compareStandby returns the last revision of etcd.
func compareStandby(etcd, raftkv string) int64 {
	f := &following{raftkv: raftkv, passwordFile: filepath.Join(folder, "password")}
	if err := os.WriteFile(f.passwordFile, []byte(rootPassword), 0o600); err != nil {
		end(2, "%v", err)
	}
	f.writer = newWriter(newCluster("etcd", 3, etcd, "--quota-backend-bytes=8000000000", "--logger=zap", "--log-level=error"))
	f.standby = newCluster("raftkv", 3, raftkv, "etcd")
	for n := range f.followers {
		f.followers[n] = f.command(fmt.Sprint("follower", n), "run", "--compare-every", "5s", "--temp-dir", folder)
	}
	f.during(f.anyCall, func() {
		time.Sleep(2 * time.Second)
		f.followers[0].start()
		linger()
	})
	f.compare()
	go func() {
		for range time.Tick(3 * time.Second) {
			f.status()
		}
	}()
	for until := time.Now().Add(*duration); time.Now().Before(until); {
		f.round()
	}
	f.takeOver()
	count("loads of a snapshot", f.loads)
	return f.revision
}

// linger lets some calls pass. Faults do not draw from the generator, which the calls use meanwhile.
func linger() { time.Sleep(200*time.Millisecond + rand.N(1500*time.Millisecond)) }

// round takes the faults in turn, so that a short run has them all.
func (f *following) round() {
	kinds := []func(){
		func() { restart("etcd", oneOf(f.source)) },
		func() { restart("the standby", oneOf(f.standby)) },
		func() { restart("a follower", f.followers[0]) },
		f.missCompaction,
		f.addFollower,
		func() { restart("etcd", f.source...) },
		func() { restart("the standby", f.standby...) },
		f.restartOneOfEach,
		f.removeFollower,
		f.missDeletionOfAllKeys,
	}
	fault := kinds[int(step.Add(1)-1)%len(kinds)]
	f.during(f.anyCall, func() {
		linger()
		if *faults {
			fault()
		}
		linger()
	})
	f.compare()
	fmt.Println("step", step.Load(), "revision", f.revision, "loads", f.loads)
}

// oneOf prefers the leader.
func oneOf(members []*member) *member {
	if leader := slices.IndexFunc(members, (*member).leads); leader >= 0 && rand.N(2) == 0 {
		return members[leader]
	}
	return members[rand.N(len(members))]
}

func kill(side string, m *member) {
	m.stop(syscall.SIGKILL)
	count("kills of "+side, 1)
}

func restart(side string, members ...*member) {
	for _, m := range members {
		kill(side, m)
	}
	linger()
	for _, m := range members {
		m.start()
	}
}

func (f *following) restartOneOfEach() {
	var running sync.WaitGroup
	running.Go(func() { restart("etcd", oneOf(f.source)) })
	running.Go(func() { restart("the standby", oneOf(f.standby)) })
	restart("a follower", f.followers[0])
	running.Wait()
}

// missCompaction forces a load, and sometimes kills at about the time of it.
func (f *following) missCompaction() {
	kill("a follower", f.followers[0])
	time.Sleep(time.Second)
	f.compact(revisionOf(f.source[0]))
	f.followers[0].start()
	if rand.N(2) == 0 {
		time.Sleep(rand.N(5 * time.Second))
		f.restartOneOfEach()
	}
}

// missDeletionOfAllKeys makes the source look as if it had been wiped, which can stop the standby until it is reloaded.
func (f *following) missDeletionOfAllKeys() {
	kill("a follower", f.followers[0])
	insist[*pb.DeleteRangeResponse](f.source[0], &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	f.compact(revisionOf(f.source[0]))
	f.followers[0].start()
}

// addFollower pauses the first follower until the second has stepped in. Then both believe that it is their turn.
func (f *following) addFollower() {
	f.followers[1].start()
	linger()
	f.followers[0].Signal(syscall.SIGSTOP)
	linger()
	f.awaitRevision(f.standby[0], revisionOf(f.source[0]))
	f.followers[0].Signal(syscall.SIGCONT)
	count("starts of a second follower", 1)
}

func (f *following) removeFollower() { kill("a follower", f.followers[1]) }

// takeOver moves under writes. What the fenced etcd answers last, each member must answer after it is opened.
func (f *following) takeOver() {
	f.revokeShortLeases()
	eventually("follow status does not prove both sides equal", func() bool {
		status, err := f.status()
		return err == nil && status.EqualRevision >= f.compared && len(status.Problems) == 0
	})
	for range 20 {
		f.send(f.authCall())
	}
	takeover := f.command("takeover", "takeover", "--yes")
	for _, m := range []*member{takeover, f.followers[0], f.followers[1]} {
		m.mayEnd.Store(true)
	}
	f.during(f.lastingCall, func() {
		linger()
		takeover.start()
		eventually("the takeover does not ask to stop the source", func() bool {
			repeatIfBehind(takeover)
			return strings.Contains(takeover.Output(), "Stop every member of the source")
		})
	})
	source := f.source[0]
	f.revision = revisionOf(source)
	views := []view{keysAt(0), eventsOf(f.compared+1, f.revision), leases, users, loginsLike(source)}
	var wanted [][]string
	for _, v := range views {
		wanted = append(wanted, v.read(source))
	}
	var stopped []string
	for _, m := range f.source {
		m.stop(syscall.SIGKILL)
		stopped = append(stopped, m.Name)
	}
	takeover.stop(syscall.SIGKILL)
	confirmation := f.command("confirmation", "takeover", "--yes", "--stopped", strings.Join(stopped, ","))
	confirmation.mayEnd.Store(true)
	confirmation.start()
	for _, m := range []*member{confirmation, f.followers[0], f.followers[1]} {
		m.awaitSuccess()
	}
	for _, m := range f.standby {
		if got := revisionOf(m); got != f.revision {
			fail("%s opens at revision %d, and etcd has stopped at %d", m.Name, got, f.revision)
		}
		for n, v := range views {
			v.judge(m, wanted[n], v.read(m))
		}
	}
	insist[*pb.PutResponse](f.standby[0], &pb.PutRequest{Key: []byte("opened")})
	count("takeovers", 1)
}

// repeatIfBehind starts a takeover again that has refused because of a lag, which a slow machine can cause.
func repeatIfBehind(takeover *member) {
	select {
	case <-takeover.Exited():
		if !strings.Contains(takeover.LogTail(), "the standby is behind") {
			fail("the takeover has ended by itself (%v):\n%s", takeover.Wait(), takeover.LogTail())
		}
		count("takeovers that were refused for a lag", 1)
		os.Remove(takeover.Log)
		takeover.start()
	default:
	}
}

// awaitSuccess returns when a command no longer runs.
func (m *member) awaitSuccess() {
	if !m.IsStarted() {
		return
	}
	select {
	case <-m.Exited():
		if m.Wait() != nil {
			fail("%s has failed (%v):\n%s", m.Name, m.Wait(), m.LogTail())
		}
	case <-time.After(patience):
		fail("%s does not end:\n%s", m.Name, m.LogTail())
	}
}

func (f *following) standbyFlags() []string {
	return []string{"--address", f.standby[0].cluster.Addresses(), "--user", "root", "--password-file", f.passwordFile}
}

// command prepares `raftkv follow VERB` for both sides.
func (f *following) command(name, verb string, flags ...string) *member {
	args := []string{f.raftkv, "follow", verb, f.source[0].cluster.Addresses(), "--source-user", "root", "--source-password-file", f.passwordFile}
	return newCommand(name, slices.Concat(args, f.standbyFlags(), flags))
}

type followStatus struct {
	Revision      int64
	EqualRevision int64
	Loads         int
	Problems      []string
}

// status ends the run if `follow status` reports a difference. Faults explain its other problems.
func (f *following) status() (status followStatus, err error) {
	output, _ := exec.Command(f.raftkv, append([]string{"follow", "status", "--json"}, f.standbyFlags()...)...).Output()
	if err := json.Unmarshal(output, &status); err != nil {
		return status, err
	}
	if strings.Contains(strings.Join(status.Problems, "\n"), "differ") {
		fail("follow status reports a difference: %s", output)
	}
	count("answers of follow status", 1)
	return status, nil
}
