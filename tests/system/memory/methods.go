package main

// With `-methods`, the program overloads each method of `src/net/methods.ts` in turn, except those that only members
// may call. It fails for a method that has no load in `method_loads.go`. Each load has 300 callers. It runs at two
// single members with 120,000 keys, 40,000 leases and 1,000 users and roles. One of the two has a tenth of a core. A
// run fails if a member is killed, or if the small client is not served within a minute. Calls that would change the
// membership name no real member, so they are refused.
//
//	go run ./system/memory -limit 128 -methods . -round 1s                            # as in CI
//	go run ./system/memory -limit 128 -methods 'KV/Range|Hash' -round 10s -quiet-machine
//
// Each load prints the longest wait of the small client. With `-quiet-machine`, a wait of more than a second at the
// member without a CPU limit fails the run.

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"raftkv/tests/harness/launcher"
)

var (
	methods = flag.String("methods", "", "instead of rounds, overloads each method that this pattern matches, such as . or KV/Range")
	isQuiet = flag.Bool("quiet-machine", false, "with -methods: fails if the bystander of the member without a CPU limit waits for more than a second")
)

const (
	methodConnections    = 100
	callersPerConnection = 3
	// A light load gets this fraction of -round.
	lightLoadDivisor = 5
	// checksumField is set in the responses that describe a snapshot, unless they report an error.
	checksumField = 4
	// tenthOfCore is in microseconds per period of 100 ms.
	tenthOfCore = 10_000
)

// runMethods overloads one method after the other, at two single members with full stores. One of them has a tenth of a core.
func runMethods(directory string) []string {
	var paths map[string]string
	must(0, json.Unmarshal(must(exec.Command("bun", "system/memory/method-table.ts").Output()), &paths))
	if problems := compareLoadsWith(paths); len(problems) > 0 {
		return problems
	}
	var work sync.WaitGroup
	sites := []*methodSite{{paths: paths}, {paths: paths, isThrottled: true}}
	for _, s := range sites {
		work.Go(func() { s.run(directory) })
	}
	work.Wait()
	return append(sites[0].problemsSoFar(), sites[1].problemsSoFar()...)
}

func compareLoadsWith(paths map[string]string) (problems []string) {
	for _, method := range slices.Sorted(maps.Keys(paths)) {
		if !slices.ContainsFunc(methodLoads, func(load methodLoad) bool { return load.method == method }) {
			problems = append(problems, method+" has no load: add one to method_loads.go")
		}
	}
	for _, load := range methodLoads {
		if paths[load.method] == "" {
			problems = append(problems, load.method+" is not in src/net/methods.ts: remove its load from method_loads.go")
		}
	}
	return problems
}

// A methodSite is a cluster of one member.
type methodSite struct {
	site
	member      *launcher.Member
	paths       map[string]string
	isThrottled bool
}

func (s *methodSite) run(directory string) {
	prefix := map[bool]string{false: "fast", true: "throttled"}[s.isThrottled]
	command := []string{must(filepath.Abs(*program)), "etcd"}
	s.ledger = newLedger()
	s.Cluster = launcher.New(launcher.Config{Command: command, Directory: directory, Prefix: prefix, Size: 1, ProbeTimeout: 5 * time.Second})
	s.member = s.Members[0]
	defer s.confine(s.member.Process)()
	must(0, s.member.Start())
	must(0, s.member.AwaitReady(startTimeout))
	connection := dial(s.member)
	fillStore(connection)
	connection.Close()
	if s.isThrottled {
		s.member.Stop(syscall.SIGTERM)
		<-s.member.Exited()
		undo := must(s.member.InCgroup("cpu", "cpu.cfs_quota_us", "cpu.max", tenthOfCore))
		defer func() {
			s.member.Kill()
			must(0, undo())
		}()
	}
	for _, load := range methodLoads {
		if !regexp.MustCompile(*methods).MatchString(load.method) {
			continue
		}
		// After a kill, the other methods are still tried.
		if s.member.HasExited() {
			must(0, s.member.Start())
			must(0, s.member.Await(5*startTimeout, 100*time.Millisecond, s.respondsToStatus))
		}
		if err := s.overload(load); err != nil {
			fmt.Printf("%s at %s FAILS: %v\n", load.method, s.member.Name, err)
			s.report("%s at %s: %v", load.method, s.member.Name, err)
		}
	}
}

func (s *methodSite) respondsToStatus() bool {
	connection := dial(s.member)
	defer connection.Close()
	_, err := firstResponse(connection, s.paths["Cluster/MemberList"], fields{1: 1})
	return err == nil
}

// prepare returns the requests of the load. It also tries the first one alone, because a load that is refused by mistake tests nothing.
func (s *methodSite) prepare(load methodLoad) (request func(n int) any, err error) {
	connection := dial(s.member)
	defer connection.Close()
	request = load.request
	// A backup agent names the cluster in each request.
	var target []byte
	if strings.HasPrefix(load.method, "Backup/") {
		own, err := firstResponse(connection, s.paths["KeyValueStore/Status"], empty)
		if err != nil {
			return nil, err
		}
		target = fields{16: stringField(own, 2)}.appendTo(nil)
		request = same(load.request(0).(fields).appendTo(target))
	}
	if load.continues != "" {
		var beginning []byte
		// The member may still be busy with the calls of the last load.
		if timeout := s.member.Await(5*startTimeout, 100*time.Millisecond, func() bool {
			beginning, err = firstResponse(connection, s.paths[load.continues], target)
			return err == nil && stringField(beginning, checksumField) != ""
		}); timeout != nil {
			return nil, fmt.Errorf("%s: %w", load.continues, errors.Join(err, timeout))
		}
		request = same(load.request(0).(fields).appendTo(append(beginning, target...)))
	}
	if s.isThrottled || load.isRefused {
		return request, nil
	}
	_, err = firstResponse(connection, s.paths[load.method], request(0))
	// The member may still be busy with the calls of the last load.
	if slices.Contains([]codes.Code{codes.OK, codes.Unavailable, codes.ResourceExhausted}, status.Code(err)) {
		return request, nil
	}
	return nil, fmt.Errorf("a single call fails: %w", err)
}

// overload runs one load beside the bystander, and prints what happened.
func (s *methodSite) overload(load methodLoad) error {
	request, err := s.prepare(load)
	if err != nil {
		return err
	}
	// The bystander logs in only after a load has enabled authentication.
	small, err := etcd.New(etcd.Config{Endpoints: []string{s.member.ClientURL}, Logger: zap.NewNop(), Username: "root", Password: rootPassword, DialTimeout: startTimeout})
	if err != nil {
		return err
	}
	defer small.Close()
	running, stop := context.WithCancel(context.Background())
	defer stop()
	stopWatching := watchMemory(s.member.Process)
	callers := &clients{running: running, target: s.member, outcomes: newOutcomes()}
	var work, firstCalls sync.WaitGroup
	var calls atomic.Int64
	firstCalls.Add(methodConnections * callersPerConnection)
	work.Go(func() {
		callers.overGrpc(methodConnections, callersPerConnection, func(connection *grpc.ClientConn, _ int) error {
			n := int(calls.Add(1))
			stream, err := begin(running, connection, s.paths[load.method], request(n))
			if n <= methodConnections*callersPerConnection {
				firstCalls.Done()
			}
			for err == nil {
				err = stream.RecvMsg(nil)
			}
			if err == io.EOF {
				return nil
			}
			return err
		})
	})
	firstCalls.Wait()
	length := *roundTime
	if !load.isHeavy {
		length /= lightLoadDivisor
	}
	bystander := standBy(&s.site, small, length, s.member.Exited())
	stop()
	work.Wait()
	fmt.Printf("%s at %s: at most %v MiB; %v; %v\n", load.method, s.member.Name, stopWatching(), bystander, callers.outcomes)
	switch {
	case s.member.HasExited():
		return fmt.Errorf("the member has ended: %w", s.member.Wait())
	case bystander.served == 0:
		return fmt.Errorf("the bystander was not served: %w", bystander.lastError)
	case *isQuiet && !s.isThrottled && bystander.longestWait > time.Second:
		return fmt.Errorf("the bystander waited for %v", bystander.longestWait)
	}
	return nil
}
