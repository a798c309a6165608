// Command hashicorp runs one hashicorp/raft server over TCP. If it becomes the leader, it runs the load and
// prints the result. It takes the same options as the program in durable/ and runs until it is killed.
package main

import (
	"bytes"
	"encoding/json"
	"flag"
	"io"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
)

const timeout = 10 * time.Second

// noOp is a state machine without state, and its own snapshot.
type noOp struct{}

func (noOp) Apply(*raft.Log) any                  { return nil }
func (noOp) Snapshot() (raft.FSMSnapshot, error)  { return noOp{}, nil }
func (noOp) Restore(source io.ReadCloser) error   { return source.Close() }
func (noOp) Persist(sink raft.SnapshotSink) error { return sink.Close() }
func (noOp) Release()                             {}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func openStores(dir string) (raft.LogStore, raft.StableStore, raft.SnapshotStore) {
	if dir == "" {
		store := raft.NewInmemStore()
		return store, store, raft.NewInmemSnapshotStore()
	}
	walDir := filepath.Join(dir, "wal")
	check(os.MkdirAll(walDir, 0o755))
	store, err := wal.Open(walDir)
	check(err)
	snapshots, err := raft.NewFileSnapshotStore(dir, 2, os.Stderr)
	check(err)
	return store, store, snapshots
}

// start bootstraps and starts a server. Its address is also its ID.
func start(address string, members []string, dir string) *raft.Raft {
	config := raft.DefaultConfig()
	config.LocalID, config.LogLevel = raft.ServerID(address), "ERROR"
	logs, stable, snapshots := openStores(dir)
	transport, err := raft.NewTCPTransport(address, nil, 3, timeout, os.Stderr)
	check(err)
	var voters raft.Configuration
	for _, member := range members {
		voters.Servers = append(voters.Servers, raft.Server{ID: raft.ServerID(member), Address: raft.ServerAddress(member)})
	}
	check(raft.BootstrapCluster(config, logs, stable, snapshots, transport, voters))
	server, err := raft.NewRaft(config, noOp{}, logs, stable, snapshots, transport)
	check(err)
	return server
}

func main() {
	address := flag.String("address", "127.0.0.1:0", "listen address")
	members := flag.String("members", "", "comma-separated addresses of all servers")
	dir := flag.String("data-dir", "", "data directory; without it, the log is in memory")
	clients := flag.Int("clients", 1, "number of concurrent clients")
	seconds := flag.Float64("seconds", 1, "duration of the measurement")
	flag.Parse()

	server := start(*address, strings.Split(*members, ","), *dir)
	for !<-server.LeaderCh() {
	}
	check(server.Barrier(timeout).Error())
	payload := bytes.Repeat([]byte{'x'}, 256)
	request := func() error { return server.Apply(payload, timeout).Error() }
	check(json.NewEncoder(os.Stdout).Encode(measure(*clients, *seconds, request)))
	select {}
}
