// Tests Lock and Semaphore of Consul's Go client. Arguments: "lock" or "semaphore", and the addresses of two followers.
//
// It prints "holding" when the caller should kill the leader, and continues when its standard input is closed.
package main

import (
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"
)

const ttl = 10 * time.Second

var (
	limit   = map[string]int32{"lock": 1, "semaphore": 2}[os.Args[1]]
	holders atomic.Int32
	clients atomic.Int32
)

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

// contender returns the methods of a new Lock or Semaphore with its own client.
func contender() (acquire func(<-chan struct{}) (<-chan struct{}, error), release func() error) {
	client, err := api.NewClient(&api.Config{Address: os.Args[2+clients.Add(1)%2]})
	check(err)
	// Without MonitorRetries, the client reports the lock as lost after one error during an election.
	if limit == 1 {
		lock, err := client.LockOpts(&api.LockOptions{Key: "lock", SessionTTL: ttl.String(), MonitorRetries: 10})
		check(err)
		return lock.Lock, lock.Unlock
	}
	semaphore, err := client.SemaphoreOpts(&api.SemaphoreOptions{
		Prefix: "semaphore", Limit: int(limit), SessionTTL: ttl.String(), MonitorRetries: 10,
	})
	check(err)
	return semaphore.Acquire, semaphore.Release
}

// hold waits for a slot and keeps it while work runs. It returns an error if it could not acquire one.
func hold(work func()) error {
	acquire, release := contender()
	lost, err := acquire(nil)
	if err != nil {
		return err
	}
	if count := holders.Add(1); count > limit {
		log.Fatalf("%d holders, but the limit is %d", count, limit)
	}
	done := make(chan struct{})
	go func() { work(); close(done) }()
	select {
	case <-lost:
		log.Fatal("a holder lost its slot")
	case <-done:
	}
	holders.Add(-1)
	check(release())
	return nil
}

func work() { time.Sleep(50 * time.Millisecond) }

func main() {
	time.AfterFunc(3*time.Minute, func() { log.Fatal("timed out") })

	var all, full sync.WaitGroup
	finish := make(chan struct{})
	for range limit {
		full.Add(1)
		all.Go(func() { check(hold(func() { full.Done(); <-finish })) })
	}
	full.Wait()

	// These wait during the election, and then take turns. The client does not retry a failed acquisition.
	for range limit + 1 {
		all.Go(func() {
			for err := hold(work); err != nil; err = hold(work) {
				log.Print(err)
				time.Sleep(time.Second)
			}
		})
	}
	time.Sleep(time.Second)
	fmt.Println("holding")
	_, err := io.Copy(io.Discard, os.Stdin)
	check(err)

	// The sessions last this long only if the new leader accepts their renewals.
	time.Sleep(2*ttl + time.Second)
	close(finish)
	all.Wait()
}
