// The examples in the documentation of etcd's Go client: `go_client ADDRESS...`.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func expect(condition bool, what string) {
	if !condition {
		panic(what)
	}
}

func connect(endpoints []string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: 20 * time.Second})
	check(err)
	return client
}

func useKeys(ctx context.Context, client, other *clientv3.Client) {
	_, err := client.Put(ctx, "go/a", "1")
	check(err)
	found, err := other.Get(ctx, "go/", clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByKey, clientv3.SortDescend))
	check(err)
	expect(found.Count == 1 && string(found.Kvs[0].Value) == "1", "the key is found at another member")
	swapped, err := client.Txn(ctx).
		If(clientv3.Compare(clientv3.Value("go/a"), "=", "1")).
		Then(clientv3.OpPut("go/a", "2"), clientv3.OpGet("go/a")).
		Else(clientv3.OpGet("go/a")).
		Commit()
	check(err)
	expect(swapped.Succeeded && string(swapped.Responses[1].GetResponseRange().Kvs[0].Value) == "2", "the transaction sees its put")
	_, err = client.Put(ctx, "", "1")
	expect(err != nil && err.Error() == "etcdserver: key is not provided", "a key is needed")
	_, err = concurrency.NewSTM(client, func(stm concurrency.STM) error {
		stm.Put("go/b", stm.Get("go/a")+"!")
		return nil
	})
	check(err)
}

func useWatches(ctx context.Context, client, other *clientv3.Client) {
	first, err := client.Put(ctx, "go-watched/0", "0")
	check(err)
	watched := other.Watch(clientv3.WithRequireLeader(ctx), "go-watched/", clientv3.WithPrefix(), clientv3.WithRev(first.Header.Revision))
	for n := 1; n < 5; n++ {
		_, err := client.Put(ctx, fmt.Sprintf("go-watched/%d", n), fmt.Sprint(n))
		check(err)
	}
	seen := ""
	for len(seen) < 5 {
		response := <-watched
		check(response.Err())
		for _, event := range response.Events {
			seen += string(event.Kv.Value)
		}
	}
	expect(seen == "01234", "each event once and in order, but: "+seen)
}

func useLeases(ctx context.Context, client, other *clientv3.Client) {
	lease, err := client.Grant(ctx, 30)
	check(err)
	_, err = client.Put(ctx, "go-leased", "1", clientv3.WithLease(lease.ID))
	check(err)
	alive, err := other.KeepAlive(ctx, lease.ID)
	check(err)
	expect((<-alive).TTL == 30, "the lease is kept alive")
	_, err = client.Revoke(ctx, lease.ID)
	check(err)
	found, err := other.Get(ctx, "go-leased")
	check(err)
	expect(found.Count == 0, "the lease has taken its key along")
}

func newSession(client *clientv3.Client) *concurrency.Session {
	session, err := concurrency.NewSession(client)
	check(err)
	return session
}

func useLocks(ctx context.Context, first, second *concurrency.Session) {
	held, waiting := concurrency.NewMutex(first, "/go-lock/"), concurrency.NewMutex(second, "/go-lock/")
	check(held.Lock(ctx))
	brief, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	expect(waiting.Lock(brief) == context.DeadlineExceeded, "the lock is taken")
	locked := make(chan error)
	go func() { locked <- waiting.Lock(ctx) }()
	check(held.Unlock(ctx))
	check(<-locked)
	check(waiting.Unlock(ctx))
}

func useElections(ctx context.Context, first, second *concurrency.Session) {
	leading, following := concurrency.NewElection(first, "/go-election/"), concurrency.NewElection(second, "/go-election/")
	check(leading.Campaign(ctx, "first"))
	observed := following.Observe(ctx)
	expect(string((<-observed).Kvs[0].Value) == "first", "the first one leads")
	elected := make(chan error)
	go func() { elected <- following.Campaign(ctx, "second") }()
	check(leading.Resign(ctx))
	check(<-elected)
	expect(string((<-observed).Kvs[0].Value) == "second", "the second one leads")
	check(following.Resign(ctx))
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	client, other := connect(os.Args[1:]), connect(os.Args[2:3])
	useKeys(ctx, client, other)
	useWatches(ctx, client, other)
	useLeases(ctx, client, other)
	first, second := newSession(client), newSession(other)
	useLocks(ctx, first, second)
	useElections(ctx, first, second)
	check(first.Close())
	check(second.Close())
	check(client.Sync(ctx))
	expect(len(client.Endpoints()) == len(os.Args)-1, "the members tell their addresses")
}
