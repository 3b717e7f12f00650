package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"raftkv/tests/harness/launcher"
)

// A ledger knows the revision of the last acknowledged write to each key below writtenPrefix. These keys are never deleted.
type ledger struct {
	mutex     sync.Mutex
	revisions map[string]int64
}

const writtenPrefix = "written/"

func newLedger() *ledger { return &ledger{revisions: map[string]int64{}} }

func (l *ledger) record(key string, revision int64) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.revisions[key] = max(l.revisions[key], revision)
}

// check compares the ledger with one member's keys. It must not run beside a load.
func (l *ledger) check(keys *etcd.GetResponse) error {
	found := map[string]int64{}
	for _, kv := range keys.Kvs {
		found[string(kv.Key)] = kv.ModRevision
	}
	for key, revision := range l.revisions {
		if found[key] < revision {
			return fmt.Errorf("%s was acknowledged at revision %d, but has revision %d", key, revision, found[key])
		}
	}
	return nil
}

// insist repeats a call until it succeeds, because a member may still be catching up.
func insist[T any](member *launcher.Member, call func(context.Context, *etcd.Client) (T, error)) (result T, err error) {
	timeout := member.Await(startTimeout, 100*time.Millisecond, func() bool {
		client := must(launcher.Connect([]*launcher.Member{member}))
		defer client.Close()
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		result, err = call(ctx, client)
		return err == nil
	})
	return result, errors.Join(err, timeout)
}

// settle waits until every process serves, checks the ledger, and frees what the round has left.
func (s *site) settle() error {
	for _, member := range s.processes() {
		keys, err := insist(member, func(ctx context.Context, client *etcd.Client) (*etcd.GetResponse, error) {
			return client.Get(ctx, writtenPrefix, etcd.WithPrefix(), etcd.WithKeysOnly())
		})
		if err == nil {
			err = s.ledger.check(keys)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", member.Name, err)
		}
	}
	_, err := insist(s.Members[0], func(ctx context.Context, client *etcd.Client) (any, error) {
		if _, err := client.Delete(ctx, temporaryPrefix, etcd.WithPrefix()); err != nil {
			return nil, err
		}
		last, err := client.Put(ctx, largeKey, randomText[:megabyte])
		if err != nil {
			return nil, err
		}
		return client.Compact(ctx, last.Header.Revision)
	})
	return err
}

func (s *site) findRoles() (roles, error) {
	return insist(s.Members[0], func(ctx context.Context, client *etcd.Client) (roles, error) {
		for at, member := range s.Members {
			if status, err := client.Status(ctx, member.ClientURL); err == nil && status.Leader == status.Header.MemberId {
				return roles{"leader": member, "follower": s.Members[(at+1)%3], "spare": s.Members[(at+2)%3], "frontend": s.frontend}, nil
			}
		}
		return nil, errors.New("there is no leader")
	})
}

type bystanderResult struct {
	served      int
	longestWait time.Duration
	lastError   error
}

func (b bystanderResult) String() string {
	return fmt.Sprintf("bystander served %d times, at most %.1f s apart", b.served, b.longestWait.Seconds())
}

// standBy writes and reads a small key, one call at a time. It returns after `length`, but only once it was served, so that a slow
// machine fails no run. It gives up after a minute, or when `abort` is closed.
func standBy(s *site, client *etcd.Client, length time.Duration, abort <-chan struct{}) (result bystanderResult) {
	patience, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	go func() {
		select {
		case <-abort:
			cancel()
		case <-patience.Done():
		}
	}()
	end := time.Now().Add(length)
	for last := time.Now(); patience.Err() == nil && (result.served == 0 || time.Now().Before(end)); time.Sleep(50 * time.Millisecond) {
		put, err := client.Put(patience, bystanderKey, "x")
		if err == nil {
			s.ledger.record(bystanderKey, put.Header.Revision)
			_, err = client.Get(patience, bystanderKey)
		}
		result.longestWait = max(result.longestWait, time.Since(last))
		if err != nil {
			result.lastError = err
			continue
		}
		result.served++
		last = time.Now()
	}
	return result
}

// outcomes counts how the calls of a round have ended.
type outcomes struct {
	mutex  sync.Mutex
	counts map[string]int
}

var numbers = regexp.MustCompile(`\d+`)

func newOutcomes() *outcomes { return &outcomes{counts: map[string]int{}} }

func (o *outcomes) record(err error) {
	text := "served"
	if err != nil {
		text = fmt.Sprintf("%.130s", numbers.ReplaceAllString(strings.Replace(err.Error(), "rpc error: code = ", "", 1), "N"))
	}
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.counts[text]++
}

func (o *outcomes) String() string {
	text := fmt.Sprint(o.counts["served"], " calls served")
	for _, outcome := range slices.Sorted(maps.Keys(o.counts)) {
		if outcome != "served" {
			text += fmt.Sprintf("\n    %d: %s", o.counts[outcome], outcome)
		}
	}
	return text
}
