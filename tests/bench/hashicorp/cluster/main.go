// Command cluster runs a cluster of hashicorp/raft and raft-autopilot in one process. It takes the same options and
// commands as the Rust program in cluster/.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"
)

const retry = 50 * time.Millisecond

// process is one run of a server. A restart makes a new one with the same store.
type process struct {
	id        raft.ServerID
	store     *raft.InmemStore
	transport *raft.InmemTransport
	raft      *raft.Raft
	autopilot *autopilot.Autopilot
	// Zero while it runs.
	killedAt time.Time
}

type cluster struct {
	minQuorum uint
	promoter  autopilot.Promoter
	mutex     sync.Mutex
	// The servers that the application knows, and all that have ever run.
	known  map[raft.ServerID]process
	stores map[raft.ServerID]*raft.InmemStore
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func (c *cluster) processes() []process {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	var all []process
	for _, p := range c.known {
		all = append(all, p)
	}
	return all
}

func (c *cluster) leader() (process, bool) {
	for _, p := range c.processes() {
		if p.killedAt.IsZero() && p.raft.State() == raft.Leader {
			return p, true
		}
	}
	return process{}, false
}

func (c *cluster) start(id raft.ServerID) process {
	if c.stores[id] == nil {
		c.stores[id] = raft.NewInmemStore()
	}
	p := process{id: id, store: c.stores[id]}
	_, p.transport = raft.NewInmemTransport(raft.ServerAddress(id))
	for _, peer := range c.processes() {
		if peer.killedAt.IsZero() {
			p.transport.Connect(peer.transport.LocalAddr(), peer.transport)
			peer.transport.Connect(p.transport.LocalAddr(), p.transport)
		}
	}
	config := raft.DefaultConfig()
	config.LocalID, config.Logger = id, hclog.NewNullLogger()
	var err error
	p.raft, err = raft.NewRaft(config, &raft.MockFSM{}, p.store, p.store, raft.NewInmemSnapshotStore(), p.transport)
	check(err)
	p.autopilot = autopilot.New(p.raft, application{c}, autopilot.WithPromoter(c.promoter), autopilot.WithLogger(config.Logger))
	c.mutex.Lock()
	c.known[id] = p
	c.mutex.Unlock()
	go p.followLeadership()
	return p
}

func (p process) followLeadership() {
	for leads := range p.raft.LeaderCh() {
		<-p.autopilot.Stop()
		if leads {
			p.autopilot.Start(context.Background())
		}
	}
}

func (c *cluster) add(id raft.ServerID) {
	for {
		leader, found := c.leader()
		if found && leader.autopilot.AddServer(&autopilot.Server{ID: id, Address: raft.ServerAddress(id)}) == nil {
			return
		}
		time.Sleep(retry)
	}
}

func (c *cluster) kill(id raft.ServerID) {
	c.mutex.Lock()
	p := c.known[id]
	p.killedAt = time.Now()
	c.known[id] = p
	c.mutex.Unlock()
	for _, peer := range c.processes() {
		peer.transport.Disconnect(p.transport.LocalAddr())
	}
	check(p.raft.Shutdown().Error())
}

func (c *cluster) voters() string {
	leader, found := c.leader()
	if !found {
		return ""
	}
	words := []string{string(leader.id)}
	for _, server := range leader.raft.GetConfiguration().Configuration().Servers {
		if server.Suffrage == raft.Voter {
			words = append(words, string(server.ID))
		}
	}
	return strings.Join(words, " ")
}

func (c *cluster) bootstrap(voters, standbys int) {
	var members raft.Configuration
	var first process
	for number := range voters + standbys {
		p := c.start(raft.ServerID(strconv.Itoa(number)))
		member := raft.Server{ID: p.id, Address: p.transport.LocalAddr()}
		if number == 0 {
			first = p
		} else if number >= voters {
			member.Suffrage = raft.Nonvoter
		}
		members.Servers = append(members.Servers, member)
	}
	check(first.raft.BootstrapCluster(members).Error())
}

func main() {
	voters := flag.Int("voters", 3, "number of voters at the start")
	standbys := flag.Int("standbys", 0, "number of non-voters; with any, the promoter keeps the number of voters")
	minQuorum := flag.Uint("min-quorum", 0, "autopilot's MinQuorum")
	flag.Parse()

	c := &cluster{
		minQuorum: *minQuorum,
		promoter:  autopilot.DefaultPromoter(),
		known:     map[raft.ServerID]process{},
		stores:    map[raft.ServerID]*raft.InmemStore{},
	}
	if *standbys > 0 {
		c.promoter = target{c.promoter, *voters}
	}
	c.bootstrap(*voters, *standbys)
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); fmt.Println() {
		switch verb, id, _ := strings.Cut(commands.Text(), " "); verb {
		case "start":
			c.add(c.start(raft.ServerID(id)).id)
		case "kill":
			c.kill(raft.ServerID(id))
		case "voters":
			fmt.Print(c.voters())
		default:
			log.Fatalf("unknown command: %s", commands.Text())
		}
	}
}
