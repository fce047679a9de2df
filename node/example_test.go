package node_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/dengine/dengine/node"
)

// open starts a single-node cluster. stop shuts the node down and removes its data.
func open() (n *node.Node, stop func()) {
	dir, err := os.MkdirTemp("", "example-")
	if err != nil {
		log.Fatal(err)
	}

	members := []node.Member{{ID: "n1", Raft: "127.0.0.1:7391"}}
	n, err = node.Open(node.Config{ID: "n1", DataDir: dir, InitialCluster: members}, nil)
	if err != nil {
		log.Fatal(err)
	}

	return n, func() {
		if err := errors.Join(n.Close(), os.RemoveAll(dir)); err != nil {
			log.Fatal(err)
		}
	}
}

func ExampleNode_Update() {
	n, stop := open() // calls node.Open
	defer stop()

	for _, guest := range []string{"ada", "bob"} {
		err := n.Update(context.Background(), func(tx *node.Tx) error {
			if owner, taken := tx.Get("seat/1"); taken {
				return errors.New("seat taken by " + owner)
			}
			tx.Put("seat/1", guest)
			tx.Add("sold", 1)
			return nil
		})
		fmt.Printf("%s: %v\n", guest, err)
	}
	// Output:
	// ada: <nil>
	// bob: seat taken by ada
}

// The leader adds a job, and a worker waits for it with ErrNotYet.
func ExampleNode_WhileLeading() {
	n, stop := open()
	defer stop()

	n.WhileLeading(func(ctx context.Context) error {
		return n.Update(ctx, func(tx *node.Tx) error { // if this fails, the task is restarted
			tx.Put("job/1", "clean up")
			return nil
		})
	})

	var claimed string
	err := n.Update(context.Background(), func(tx *node.Tx) error {
		for key, job := range tx.Scan("job/", "") {
			tx.Delete(key)
			claimed = job
			return nil
		}
		return node.ErrNotYet
	})
	fmt.Println(claimed, err)
	// Output: clean up <nil>
}

func ExampleNode_Watch() {
	n, stop := open()
	defer stop()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	colours := make(chan string)
	go n.Watch(ctx, func(tx *node.Tx) error {
		colour, _ := tx.Get("colour")
		colours <- colour
		return nil
	})
	fmt.Printf("%q\n", <-colours)

	err := n.Update(ctx, func(tx *node.Tx) error {
		tx.Put("colour", "blue")
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%q\n", <-colours)
	// Output:
	// ""
	// "blue"
}
