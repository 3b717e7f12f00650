package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// A view is a part of the state of a member, as lines that must be the same on both sides.
type view struct {
	name, detail string
	read         func(*member) []string
}

// The agent needs a snapshot for changed users, and for revisions that the source has compacted. It waits a second
// for each MB between downloads, and four times as long after one that a kill has interrupted. That can take minutes.
const snapshotTimeout = 5 * time.Minute

// compare reads one member of each side. No call is made meanwhile, but leases expire.
func (f *following) compare() {
	source, m := pick(f.generator, f.source...), pick(f.generator, f.standby...)
	f.revision = revisionOf(source)
	term := insist[*pb.StatusResponse](source, &pb.StatusRequest{}).RaftTerm
	if f.compactionBound > f.compared {
		f.reloadIfAgentStops(source, m, term > f.comparedTerm)
	}
	f.comparedTerm = term
	f.awaitRevision(m, f.revision)
	// Users come first, because a change of them can end a watch.
	users.converge(source, m, snapshotTimeout)
	loginsLike(source).converge(source, m, patience)
	leases.converge(source, m, patience)

	first := max(1, f.compared, f.compactionBound)
	if f.hasLoaded() {
		// The history of the standby may begin at the snapshot.
		f.revision = revisionOf(source)
		f.awaitRevision(m, f.revision)
		for first < f.revision && !m.hasRevision(first) {
			first++
		}
	}
	between := func() int64 { return first + f.Int64N(f.revision-first+1) }
	views := []view{eventsOf(first+1, f.revision), keysAt(f.revision), keysAt(between())}
	for range 20 {
		// The range from the last family on has the keys that change twice.
		r := &pb.RangeRequest{Key: pick(f.generator, f.families...).prefix, RangeEnd: []byte{0}, Limit: 40, Revision: between()}
		views = append(views, rangeOf("some keys at a revision", r))
	}
	for _, v := range views {
		v.judge(m, v.read(source), v.read(m))
	}
	count("revisions whose events were compared", int(f.revision-first))
	f.compared = f.revision
}

// reloadIfAgentStops acts as the operator while m catches up after a compaction. The agent must stop if it cannot tell
// deleted keys from lost ones: if the standby's newest keys are gone after an election, or if all of its keys are gone.
func (f *following) reloadIfAgentStops(source, m *member, hadElection bool) {
	for until := time.Now().Add(snapshotTimeout); !m.hasRevision(f.revision) && time.Now().Before(until); time.Sleep(time.Second) {
		status, _ := f.status()
		problems := strings.Join(status.Problems, "\n")
		lacksNewestKeys := hadElection && strings.Contains(problems, "lacks the standby's newest keys")
		lacksAllKeys := strings.Contains(problems, "all of the standby's keys") && !source.hasKeyCreatedUpTo(status.Revision)
		if lacksNewestKeys || lacksAllKeys {
			f.reload()
			return
		}
	}
}

func (m *member) hasKeyCreatedUpTo(revision int64) bool {
	request := &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, MaxCreateRevision: revision, KeysOnly: true}
	return len(insist[*pb.RangeResponse](m, request).Kvs) > 0
}

func (f *following) reload() {
	for _, follower := range f.followers {
		if follower.IsStarted() {
			follower.stop(syscall.SIGTERM)
			defer follower.start()
		}
	}
	reload := f.command("reload", "run", "--reload", "--temp-dir", folder)
	reload.mayEnd.Store(true)
	reload.start()
	reload.awaitSuccess()
	count("reloads by the operator", 1)
}

// hasLoaded returns whether a snapshot was loaded in this round. A needless load could hide a difference, and ends the run.
func (f *following) hasLoaded() bool {
	before := f.loads
	eventually("follow status does not answer", func() bool {
		status, err := f.status()
		f.loads = status.Loads
		return err == nil && f.loads > 0
	})
	if f.loads > before && f.compactionBound < f.compared {
		fail("the standby has loaded a snapshot after revision %d, but etcd is compacted only to %d", f.compared, f.compactionBound)
	}
	return f.loads > before
}

func (f *following) awaitRevision(m *member, revision int64) {
	request := &pb.RangeRequest{Key: []byte("-"), Serializable: true}
	for until := time.Now().Add(snapshotTimeout); time.Now().Before(until); time.Sleep(100 * time.Millisecond) {
		if response, err := m.answer(request); outcomeOf(request, response, err).revision >= revision {
			return
		}
	}
	fail("%s does not reach revision %d:\n%s\n%s", m.Name, revision, f.followers[0].LogTail(), f.followers[1].LogTail())
}

func (m *member) hasRevision(revision int64) bool {
	_, err := m.answer(&pb.RangeRequest{Key: []byte("-"), Serializable: true, Revision: revision})
	return err == nil
}

// judge ends the run if the lines differ.
func (v view) judge(m *member, want, got []string) {
	if !slices.Equal(want, got) {
		n := 0
		for n < min(len(want), len(got)) && want[n] == got[n] {
			n++
		}
		from := max(0, n-2)
		fail("%s differs in %s %s\netcd, from line %d of %d:\n  %s\nRaftKV, of %d:\n  %s",
			m.Name, v.name, v.detail, from, len(want), excerpt(want, from, 8), len(got), excerpt(got, from, 8))
	}
	count("comparisons of "+v.name, 1)
}

// converge is for what has no revision, and reaches the standby a little later.
func (v view) converge(source, m *member, timeout time.Duration) {
	for until := time.Now().Add(timeout); ; time.Sleep(300 * time.Millisecond) {
		if want, got := v.read(source), v.read(m); slices.Equal(want, got) || time.Now().After(until) {
			v.judge(m, want, got)
			return
		}
	}
}

// content leaves out the header, whose revision moves on.
func content(request, response proto.Message, err error) []string {
	return slices.DeleteFunc(outcomeOf(request, response, err).lines, func(line string) bool { return strings.HasPrefix(line, "header") })
}

func (m *member) describe(name any, request proto.Message) []string {
	response, err := m.answer(request)
	return append([]string{fmt.Sprint(name, ":")}, content(request, response, err)...)
}

func rangeOf(name string, r *pb.RangeRequest) view {
	r.Serializable = true
	return view{name, fmt.Sprintf("(%d, from %s)", r.Revision, brief(r.Key)), func(m *member) []string {
		return content(r, insist[*pb.RangeResponse](m, r), nil)
	}}
}

func keysAt(revision int64) view {
	return rangeOf("all keys at a revision", &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: revision})
}

// eventsOf relies on etcd having an event in every revision.
func eventsOf(first, last int64) view {
	return view{"events", fmt.Sprintf("(%d to %d)", first, last), func(m *member) (lines []string) {
		m.hasRevision(last) // This renews the token.
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		s, err := m.root().open(ctx, creation(&pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, PrevKv: true, StartRevision: first}))
		if err != nil {
			fail("%s refuses a watch: %v", m.Name, err)
		}
		for reached := first - 1; reached < last; {
			response, err := receive(s)
			if err != nil || response.Canceled {
				fail("the watch of %s from %d to %d ends at %d: %v %v", m.Name, first, last, reached, err, response)
			}
			for _, e := range response.Events {
				if reached = e.Kv.ModRevision; reached <= last {
					each := eventOf(e)
					lines = append(lines, each.text+" after "+each.former)
				}
			}
		}
		return lines
	}}
}

var leases = view{name: "leases", read: func(m *member) (lines []string) {
	list := insist[*pb.LeaseLeasesResponse](m, &pb.LeaseLeasesRequest{})
	normalise(nil, list)
	for _, lease := range list.Leases {
		lines = append(lines, m.describe(lease.ID, &pb.LeaseTimeToLiveRequest{ID: lease.ID, Keys: true})...)
	}
	return lines
}}

var users = view{name: "users and roles", read: func(m *member) (lines []string) {
	for _, name := range insist[*pb.AuthUserListResponse](m, &pb.AuthUserListRequest{}).Users {
		lines = append(lines, m.describe("user "+name, &pb.AuthUserGetRequest{Name: name})...)
	}
	for _, name := range insist[*pb.AuthRoleListResponse](m, &pb.AuthRoleListRequest{}).Roles {
		lines = append(lines, m.describe("role "+name, &pb.AuthRoleGetRequest{Role: name})...)
	}
	// etcd 3.4 has no AuthStatus.
	_, err := caller{member: m, conn: m.conn, user: "anonymous"}.call(&pb.RangeRequest{Key: []byte("-"), Serializable: true})
	return append(lines, fmt.Sprint("reads without a user: ", err == nil))
}}

// loginsLike tries only the passwords that the source accepts, because RaftKV delays the login after a wrong one.
func loginsLike(source *member) view {
	var accepted []*pb.AuthenticateRequest
	for _, user := range userNames {
		for _, password := range passwords {
			request := &pb.AuthenticateRequest{Name: user, Password: password}
			if _, err := source.answer(request); err == nil {
				accepted = append(accepted, request)
			}
		}
	}
	count("passwords that were compared", len(accepted))
	return view{name: "logins", read: func(m *member) (lines []string) {
		for _, request := range accepted {
			lines = append(lines, m.describe(request.Name, request)...)
		}
		return lines
	}}
}
