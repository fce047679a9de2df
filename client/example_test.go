package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/dengine/dengine/client"
)

// db is the client used in these examples. ExampleNew shows how to create it.
var db *client.Client

// Create one client and share it between goroutines. If URLs is empty, New reads DENGINE_URL.
func ExampleNew() {
	db, err := client.New(client.Config{URLs: []string{"lb1:8080", "lb2:8080"}, Timeout: 5 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := db.Put(context.Background(), "colour", "blue", 0); err != nil {
		log.Fatal(err)
	}
}

func ExampleClient_Get() {
	item, err := db.Get(context.Background(), "colour")
	switch {
	case errors.Is(err, client.ErrNotFound):
		fmt.Println("no colour is set")
	case err != nil:
		log.Fatal(err)
	default:
		fmt.Println("the colour is", item.Value)
	}
}

// Both balances come from the same snapshot, so a transfer shows up in both or in neither.
func ExampleClient_GetMany() {
	items, err := db.GetMany(context.Background(), "balance/alice", "balance/bob")
	if err != nil {
		log.Fatal(err)
	}
	for key, item := range items {
		fmt.Println(key, item.Value)
	}
}

// The session expires after an hour. With a TTL of 0, it would never expire.
func ExampleClient_Put() {
	if _, err := db.Put(context.Background(), "sessions/7f3a", "alice", time.Hour); err != nil {
		log.Fatal(err)
	}
}

func ExampleClient_List() {
	for item, err := range db.List(context.Background(), "sessions/") {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(item.Key, item.Value)
	}
}

// This prints the keys of January's orders, newest first.
func ExampleClient_Scan() {
	january := client.Range{Start: "orders/2027-01", End: "orders/2027-02", Reverse: true, KeysOnly: true}
	for item, err := range db.Scan(context.Background(), january) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(item.Key)
	}
}

func ExampleClient_Count() {
	n, err := db.Count(context.Background(), client.Range{Prefix: "sessions/"})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(n, "sessions")
}

// The counter is incremented only once, even if the client has to retry the request.
func ExampleClient_Add() {
	visits, err := db.Add(context.Background(), "visits", 1)
	switch {
	case errors.Is(err, client.ErrOutcomeUnknown):
		log.Print("the visit may have been counted: ", err)
	case err != nil:
		log.Print("the visit was not counted: ", err)
	default:
		fmt.Println("visit number", visits)
	}
}

// Create a user and increment the user count in one transaction, unless the name or address is taken.
func ExampleClient_Do() {
	results, err := db.Do(context.Background(),
		client.IfAbsent("users/alice"),
		client.IfAbsent("emails/alice@example.org"),
		client.Put("users/alice", "alice@example.org", 0),
		client.Put("emails/alice@example.org", "alice", 0),
		client.Add("user-count", 1),
	)

	var rejection *client.Error
	switch {
	case errors.Is(err, client.ErrConditionFailed) && errors.As(err, &rejection):
		for _, failed := range rejection.Failed {
			fmt.Println(failed.Key, "is taken")
		}
	case err != nil:
		log.Fatal(err)
	default:
		fmt.Println("user number", results[2].Sum)
	}
}

// Compare-and-swap: append to a value, and start over if another client got there first.
func ExampleIf() {
	ctx := context.Background()
	for {
		item, err := db.Get(ctx, "guests")
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			log.Fatal(err)
		}

		_, err = db.Do(ctx, client.If("guests", item.ETag), client.Put("guests", item.Value+"alice\n", 0))
		if err == nil {
			return
		}
		if !errors.Is(err, client.ErrConditionFailed) {
			log.Fatal(err)
		}
	}
}

// With an ETag of 0, Wait blocks until the key exists.
func ExampleClient_Wait() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	item, err := db.Wait(ctx, "results/42", 0)
	if err != nil {
		log.Print(err)
		return
	}
	fmt.Println(item.Value)
}

// Live settings: the loop body runs immediately and then after each change, until SIGTERM or Ctrl-C.
// See the package example for how to share the settings with other goroutines.
func ExampleClient_Watch() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	for flags, err := range db.Watch(ctx, "flags/") {
		if err != nil {
			log.Print("watch stopped: ", err)
			return
		}
		fmt.Println("checkout is", flags["flags/checkout"].Value)
	}
}

func ExampleClient_Changes() {
	for changes, err := range db.Changes(context.Background(), "services/web/") {
		if err != nil {
			log.Fatal(err)
		}
		for _, change := range changes {
			if change.Deleted {
				fmt.Println(change.Key, "is gone")
			} else {
				fmt.Println(change.Key, "is at", change.Value)
			}
		}
	}
}

// A job that waits up to an hour for its turn.
func ExampleClient_Lock() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()

	lock, err := db.Lock(ctx, "report", 10*time.Second)
	if err != nil {
		log.Print(err)
		return
	}
	defer lock.Release()

	// lock.Context is cancelled if the lock is lost, and lock.Check prevents a late write from being
	// applied.
	today := time.Now().UTC().Format(time.DateOnly)
	if _, err := db.Do(lock.Context, lock.Check(), client.Put("report/last", today, 0)); err != nil {
		log.Print(err)
	}
}

// Leader election: every instance runs this, and the one that holds the lock leads.
func ExampleClient_LockWithValue() {
	for {
		lock, err := db.LockWithValue(context.Background(), "scheduler", "10.0.0.1:3000", 10*time.Second)
		if err != nil {
			log.Print(err)
			return
		}

		fmt.Println("leading")
		<-lock.Context.Done() // do the leader's work under this context
		log.Print(lock.Release())
	}
}

func ExampleClient_Holder() {
	leader, err := db.Holder(context.Background(), "scheduler")
	switch {
	case errors.Is(err, client.ErrNotFound):
		fmt.Println("there is no leader")
	case err != nil:
		log.Print(err)
	default:
		fmt.Println("the leader is at", leader.Value)
	}
}

func ExampleClient_WatchHolder() {
	for leader, err := range db.WatchHolder(context.Background(), "scheduler") {
		switch {
		case err != nil:
			log.Print(err)
		case leader.ETag == 0:
			fmt.Println("there is no leader")
		default:
			fmt.Println("the leader is at", leader.Value)
		}
	}
}

// A job that is skipped if another process is already running it.
func ExampleClient_TryLock() {
	lock, err := db.TryLock(context.Background(), "cleanup", 10*time.Second)
	if errors.Is(err, client.ErrLockHeld) {
		fmt.Println("another process is cleaning up")
		return
	}
	if err != nil {
		log.Fatal(err)
	}

	fmt.Println("cleaning up")
	if err := lock.Release(); errors.Is(err, client.ErrLockLost) {
		log.Print("another process may have cleaned up at the same time: ", err)
	}
}

// Service discovery: the key exists until SIGTERM or Ctrl-C. Other applications watch the services/web/
// prefix.
func ExampleClient_Register() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	registration, err := db.Register(ctx, "services/web/a", "127.0.0.1:3000", 10*time.Second)
	if err != nil {
		log.Print(err)
		return
	}
	defer registration.Release()

	fmt.Println("registered")
	<-ctx.Done()

	// Tell callers to go elsewhere while the requests in progress finish.
	if err := registration.Set(context.Background(), "draining"); err != nil {
		log.Print(err)
	}
}
