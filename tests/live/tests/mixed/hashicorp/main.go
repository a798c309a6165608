// One server of hashicorp/raft, driven by commands on its standard input. src/bin/raft-member.rs is the same program on
// this repository's `raft` crate.
package main

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// timeout bounds the calls that accept one. Tests wait longer than this for a response.
const timeout = 10 * time.Second

// kvStore is the state machine. A command is the text "key=value". A snapshot has all pairs, sorted, one per line.
type kvStore struct {
	sync.Mutex
	values   map[string]string
	restores int
}

func (c *kvStore) Apply(entry *raft.Log) any {
	c.Lock()
	defer c.Unlock()
	key, value, _ := strings.Cut(string(entry.Data), "=")
	c.values[key] = value
	return nil
}

func (c *kvStore) lines() string {
	c.Lock()
	defer c.Unlock()
	var text strings.Builder
	for _, key := range slices.Sorted(maps.Keys(c.values)) {
		fmt.Fprintf(&text, "%s=%s\n", key, c.values[key])
	}
	return text.String()
}

func (c *kvStore) Restore(state io.ReadCloser) error {
	defer state.Close()
	text, err := io.ReadAll(state)
	if err != nil {
		return err
	}
	c.Lock()
	defer c.Unlock()
	c.values = map[string]string{}
	for line := range strings.Lines(string(text)) {
		key, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "=")
		c.values[key] = value
	}
	c.restores++
	return nil
}

type snapshot string

func (c *kvStore) Snapshot() (raft.FSMSnapshot, error) { return snapshot(c.lines()), nil }

func (s snapshot) Release() {}

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if _, err := io.WriteString(sink, string(s)); err != nil {
		_ = sink.Cancel()
		return err
	}
	return sink.Close()
}

// parseVoters parses "n1=127.0.0.1:1,n2=127.0.0.1:2".
func parseVoters(text string) raft.Configuration {
	var members raft.Configuration
	for member := range strings.SplitSeq(text, ",") {
		id, address, _ := strings.Cut(member, "=")
		server := raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(address)}
		members.Servers = append(members.Servers, server)
	}
	return members
}

// start opens the data directory. With voters, it also bootstraps a cluster.
func start(id, address, dir, voters string, state raft.FSM) (*raft.Raft, error) {
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(id)
	config.LogLevel = "WARN"
	// Few enough that a new server needs the snapshot. Only the test triggers snapshots.
	config.TrailingLogs = 5
	config.SnapshotThreshold = 1 << 20
	config.ShutdownOnRemove = false
	store, err := open(filepath.Join(dir, "journal"))
	if err != nil {
		return nil, err
	}
	snapshots, err := raft.NewFileSnapshotStore(dir, 2, os.Stderr)
	if err != nil {
		return nil, err
	}
	transport, err := raft.NewTCPTransport(address, nil, 3, timeout, os.Stderr)
	if err != nil {
		return nil, err
	}
	if voters != "" {
		if err := raft.BootstrapCluster(config, store, store, snapshots, transport, parseVoters(voters)); err != nil {
			return nil, err
		}
	}
	return raft.NewRaft(config, state, store, store, snapshots, transport)
}

func members(server *raft.Raft) (string, error) {
	future := server.GetConfiguration()
	if err := future.Error(); err != nil {
		return "", err
	}
	var ids []string
	for _, member := range future.Configuration().Servers {
		ids = append(ids, string(member.ID)+":"+strings.ToLower(member.Suffrage.String()))
	}
	slices.Sort(ids)
	return strings.Join(ids, " "), nil
}

func transfer(server *raft.Raft, id string) error {
	future := server.GetConfiguration()
	if err := future.Error(); err != nil {
		return err
	}
	for _, member := range future.Configuration().Servers {
		if string(member.ID) == id {
			return server.LeadershipTransferToServer(member.ID, member.Address).Error()
		}
	}
	return fmt.Errorf("%s is not a member", id)
}

func execute(server *raft.Raft, state *kvStore, words []string) (string, error) {
	switch words[0] {
	case "is-leader":
		return fmt.Sprint(server.State() == raft.Leader), nil
	case "dump":
		return strings.ReplaceAll(state.lines(), "\n", " "), nil
	case "restore-count":
		state.Lock()
		defer state.Unlock()
		return fmt.Sprint(state.restores), nil
	case "members":
		return members(server)
	case "put":
		return "done", server.Apply([]byte(words[1]), timeout).Error()
	case "add":
		return "done", server.AddVoter(raft.ServerID(words[1]), raft.ServerAddress(words[2]), 0, timeout).Error()
	case "remove":
		return "done", server.RemoveServer(raft.ServerID(words[1]), 0, timeout).Error()
	case "transfer":
		return "done", transfer(server, words[1])
	case "snapshot":
		return "done", server.Snapshot().Error()
	}
	return "", fmt.Errorf("unknown command %s", words[0])
}

func main() {
	state := &kvStore{values: map[string]string{}}
	// ID ADDRESS DIR [VOTERS]
	arguments := append(os.Args[1:], "")
	server, err := start(arguments[0], arguments[1], arguments[2], arguments[3], state)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Println("ready")
	// Exits when the parent process closes standard input.
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		text, err := execute(server, state, strings.Fields(lines.Text()))
		if err != nil {
			text = "error: " + strings.ReplaceAll(err.Error(), "\n", " ")
		}
		fmt.Println(text)
	}
}
