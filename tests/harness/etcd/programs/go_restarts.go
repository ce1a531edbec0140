// Calls and watches with etcd's Go client until stdin ends: `go_restarts ADDRESS...`. Prints "ready", then a line for
// each failure, and at the end the number of calls.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"google.golang.org/grpc"
)

const maxWait = 60 * time.Second

var calls, stopping int64

func report(who, what string, err error) bool {
	atomic.AddInt64(&calls, 1)
	if err != nil {
		fmt.Printf("%s %s: %s: %v\n", time.Now().Format("15:04:05.000"), who, what, err)
	}
	return err == nil
}

// call counts up a key of its own, so that a write that is lost or applied twice shows.
func call(base context.Context, client *clientv3.Client, key string) {
	for version := int64(0); atomic.LoadInt64(&stopping) == 0; {
		ctx, cancel := context.WithTimeout(base, maxWait)
		done, err := client.Txn(ctx).If(clientv3.Compare(clientv3.Version(key), "=", version)).
			Then(clientv3.OpPut(key, "txn")).Commit()
		if err == nil && !done.Succeeded {
			err = fmt.Errorf("the version is not %d", version)
		}
		isSure := report(key, "Txn", err)
		_, err = client.Put(ctx, key, "put")
		isSure = report(key, "Put", err) && isSure
		version += 2
		found, err := client.Get(ctx, key)
		if report(key, "Get", err) && !isSure && found.Count > 0 {
			version = found.Kvs[0].Version
		}
		if lease, err := client.Grant(ctx, 600); report(key, "Grant", err) {
			_, err = client.KeepAliveOnce(ctx, lease.ID)
			report(key, "KeepAliveOnce", err)
			_, err = client.Revoke(ctx, lease.ID)
			report(key, "Revoke", err)
		}
		cancel()
	}
}

// watch expects every revision, until the key "go/end" is written.
func watch(changes clientv3.WatchChan, who string) {
	last := int64(0)
	for response := range changes {
		if response.Err() != nil {
			report(who, "Watch", response.Err())
			return
		}
		for _, event := range response.Events {
			if last != 0 && event.Kv.ModRevision != last+1 {
				report(who, "Watch", fmt.Errorf("revision %d follows %d", event.Kv.ModRevision, last))
			}
			last = event.Kv.ModRevision
			if string(event.Kv.Key) == "go/end" {
				return
			}
		}
	}
	report(who, "Watch", fmt.Errorf("it has ended"))
}

func main() {
	// One client knows all members. Each of the others knows one, and waits for it while it restarts.
	choices := [][]string{os.Args[1:]}
	for _, address := range os.Args[1:] {
		choices = append(choices, []string{address})
	}
	var callers, watchers sync.WaitGroup
	var client *clientv3.Client
	led := clientv3.WithRequireLeader(context.Background())
	for _, endpoints := range choices {
		// With short pauses between its attempts, a client reaches a member in the first moments after the start.
		eager := []grpc.DialOption{grpc.WithBackoffMaxDelay(20 * time.Millisecond)}
		own, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: maxWait, DialOptions: eager})
		if err != nil {
			panic(err)
		}
		client = own
		who := fmt.Sprint(endpoints)
		changes := own.Watch(led, "go/", clientv3.WithPrefix())
		watchers.Add(1)
		go func() { defer watchers.Done(); watch(changes, who) }()
		for number, ctx := range []context.Context{context.Background(), led} {
			callers.Add(1)
			go func(ctx context.Context, key string) { defer callers.Done(); call(ctx, own, key) }(ctx, fmt.Sprint("go/", who, number))
		}
	}
	fmt.Println("ready")
	io.Copy(io.Discard, os.Stdin)
	atomic.StoreInt64(&stopping, 1)
	callers.Wait()
	_, err := client.Put(context.Background(), "go/end", "")
	report("the end", "Put", err)
	watchers.Wait()
	fmt.Println(calls)
}
