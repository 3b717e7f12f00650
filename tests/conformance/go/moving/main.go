// Writes, watches and holds locks while the cluster behind an endpoint is replaced:
//
//	moving ENDPOINT TLS_DIRECTORY SESSION_SECONDS
//
// It prints a line for each turn at a lock, and exits at the first violation. SIGTERM makes it compare what it has
// seen with what is stored, and print a summary.
package main

import (
	"context"
	"fmt"
	"log"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	contenders = 3
	pause      = 50 * time.Millisecond
	lastKey    = "/last"
)

var ctx = context.Background()

func main() {
	running, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	var workers sync.WaitGroup
	var revisions int64
	watcher := connect()
	first := must(watcher.Get(ctx, "", clientv3.WithPrefix()))
	var watching sync.WaitGroup
	watching.Go(func() { revisions = watch(watcher, first) })

	long, busy := &lock{name: "/long"}, &lock{name: "/busy"}
	var writes int
	long.hold(newSession(), func() {
		workers.Go(func() { writes = write(running, connect()) })
		workers.Go(func() {
			for running.Err() == nil {
				long.tryAsNewcomer()
				time.Sleep(time.Second / 2)
			}
		})
		for range contenders {
			workers.Go(func() { long.hold(newSession(), func() {}) })
			workers.Go(func() {
				session := newSession()
				for running.Err() == nil {
					busy.hold(session, func() { time.Sleep(pause) })
					fmt.Println("turn")
				}
			})
		}
		<-running.Done()
	})
	workers.Wait()
	must(watcher.Put(ctx, lastKey, ""))
	watching.Wait()
	fmt.Printf("%d puts are kept, one watch has all %d revisions, and %d turns at locks had one holder\n",
		writes, revisions, long.turns.Load()+busy.turns.Load())
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

// Each client has its own connection, so the load balancer spreads them over the members.
func connect() *clientv3.Client {
	files := transport.TLSInfo{
		TrustedCAFile: filepath.Join(os.Args[2], "ca.crt"),
		CertFile:      filepath.Join(os.Args[2], "tls.crt"),
		KeyFile:       filepath.Join(os.Args[2], "tls.key"),
	}
	config := clientv3.Config{Endpoints: os.Args[1:2], TLS: must(files.ClientConfig()), Logger: zap.NewNop()}
	return must(clientv3.New(config))
}

func newSession() *concurrency.Session {
	session := must(concurrency.NewSession(connect(), concurrency.WithTTL(must(strconv.Atoi(os.Args[3])))))
	go func() {
		<-session.Done()
		log.Fatalf("the session %x has lost its lease", session.Lease())
	}()
	return session
}

// A lock counts its holders in this process, so the count does not depend on either cluster.
type lock struct {
	name           string
	holders, turns atomic.Int64
}

func (l *lock) hold(session *concurrency.Session, work func()) {
	mutex := concurrency.NewMutex(session, l.name)
	for mutex.Lock(ctx) != nil {
		time.Sleep(pause)
	}
	if l.holders.Add(1) != 1 {
		log.Fatalf("%s has two holders", l.name)
	}
	work()
	l.turns.Add(1)
	l.holders.Add(-1)
	for mutex.Unlock(ctx) != nil {
		time.Sleep(pause)
	}
}

// Old connections stay with a fenced cluster, so only a new one would reach a standby that has opened too early.
func (l *lock) tryAsNewcomer() {
	client := connect()
	defer client.Close()
	limited, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	session, err := concurrency.NewSession(client, concurrency.WithContext(limited), concurrency.WithTTL(10))
	if err != nil {
		return
	}
	defer session.Close()
	if concurrency.NewMutex(session, l.name).TryLock(limited) == nil && l.holders.Load() > 0 {
		log.Fatalf("%s has two holders", l.name)
	}
}

// write returns the number of acknowledged puts, after it has found each with its revision.
func write(running context.Context, client *clientv3.Client) int {
	acknowledged := map[string]int64{}
	for n := 0; running.Err() == nil; n++ {
		key := fmt.Sprint("/written/", n)
		if response, err := client.Put(ctx, key, key); err == nil {
			acknowledged[key] = response.Header.Revision
		}
		time.Sleep(pause / 10)
	}
	stored := byKey(must(client.Get(ctx, "/written/", clientv3.WithPrefix())))
	for key, revision := range acknowledged {
		if stored[key].GetModRevision() != revision {
			log.Fatalf("%s was acknowledged at revision %d, and is now %v", key, revision, stored[key])
		}
	}
	return len(acknowledged)
}

// watch applies all events up to lastKey to the first keys, and expects the stored ones. It returns the number of revisions.
func watch(client *clientv3.Client, first *clientv3.GetResponse) int64 {
	keys, revision := byKey(first), first.Header.Revision
	for response := range client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(revision+1)) {
		for at, event := range must(response.Events, response.Err()) {
			next := event.Kv.ModRevision
			if next != revision+1 && (at == 0 || next != revision) {
				log.Fatalf("the watch got revision %d after %d", next, revision)
			}
			revision = next
			if event.Type == clientv3.EventTypeDelete {
				delete(keys, string(event.Kv.Key))
			} else {
				keys[string(event.Kv.Key)] = event.Kv
			}
		}
		if keys[lastKey] != nil {
			break
		}
	}
	stored := byKey(must(client.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(revision))))
	isSame := func(a, b *mvccpb.KeyValue) bool { return a.String() == b.String() }
	if keys[lastKey] == nil || !maps.EqualFunc(keys, stored, isSame) {
		log.Fatalf("the watch has ended early, or differs from the keys at revision %d", revision)
	}
	return revision - first.Header.Revision
}

func byKey(response *clientv3.GetResponse) map[string]*mvccpb.KeyValue {
	keys := map[string]*mvccpb.KeyValue{}
	for _, kv := range response.Kvs {
		keys[string(kv.Key)] = kv
	}
	return keys
}
