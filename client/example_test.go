package client_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"time"

	"github.com/dengine/dengine/client"
)

// must ends an example after an error.
func must[T any](result T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return result
}

// Live settings: the loop runs at once, and after each change.
func ExampleClient_Watch() {
	db := must(client.New(client.Config{}))
	for flags, err := range db.Watch(context.Background(), "flags/") {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println("checkout is", flags["flags/checkout"].Value)
	}
}

// A cron job that one of several hosts does once a day.
func ExampleClient_Lock() {
	db := must(client.New(client.Config{}))
	lock := must(db.Lock(context.Background(), "report", 10*time.Second, time.Hour))
	defer lock.Release()
	today := time.Now().UTC().Format(time.DateOnly)
	if must(db.Get(lock.Context, "report/last")).Value != today {
		fmt.Println("writing the report")
		must(db.Do(lock.Context, lock.Check(), client.Put("report/last", today, 0)))
	}
}

// Service discovery: the key exists until Ctrl-C. Other programs watch the prefix services/web/.
func ExampleClient_Register() {
	db := must(client.New(client.Config{}))
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := db.Register(ctx, "services/web/a", "127.0.0.1:3000", 3*time.Second); err != nil {
		log.Print(err)
	}
}

// A counter: a request that the client has to repeat counts once.
func ExampleClient_Do() {
	db := must(client.New(client.Config{}))
	results := must(db.Do(context.Background(), client.Add("visits", 1)))
	fmt.Println(results[0].Value)
}
