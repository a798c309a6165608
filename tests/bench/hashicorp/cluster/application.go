package main

import (
	"context"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"
)

// deadAfter is how long after a kill the application reports the server as failed.
const deadAfter = 5 * time.Second

// application is what raft-autopilot needs from its host.
type application struct{ *cluster }

// AutopilotConfig returns Consul's defaults, which are also ours. The library has none.
func (a application) AutopilotConfig() *autopilot.Config {
	return &autopilot.Config{
		CleanupDeadServers:      true,
		LastContactThreshold:    200 * time.Millisecond,
		MaxTrailingLogs:         250,
		MinQuorum:               a.minQuorum,
		ServerStabilizationTime: 10 * time.Second,
	}
}

func (application) NotifyState(*autopilot.State) {}

func (a application) KnownServers() map[raft.ServerID]*autopilot.Server {
	servers := map[raft.ServerID]*autopilot.Server{}
	for _, p := range a.processes() {
		server := &autopilot.Server{ID: p.id, Address: p.transport.LocalAddr(), NodeType: autopilot.NodeVoter}
		server.NodeStatus, server.IsLeader = autopilot.NodeAlive, p.raft.State() == raft.Leader
		if !p.killedAt.IsZero() && time.Since(p.killedAt) >= deadAfter {
			server.NodeStatus = autopilot.NodeFailed
		}
		servers[p.id] = server
	}
	return servers
}

func (a application) FetchServerStats(context.Context, map[raft.ServerID]*autopilot.Server) map[raft.ServerID]*autopilot.ServerStats {
	stats := map[raft.ServerID]*autopilot.ServerStats{}
	for _, p := range a.processes() {
		if !p.killedAt.IsZero() {
			continue
		}
		term, err := strconv.ParseUint(p.raft.Stats()["last_log_term"], 10, 64)
		check(err)
		stats[p.id] = &autopilot.ServerStats{LastTerm: term, LastIndex: p.raft.LastIndex()}
		if p.raft.State() != raft.Leader {
			stats[p.id].LastContact = time.Since(p.raft.LastContact())
		}
	}
	return stats
}

// RemoveFailedServer removes the server without waiting for another reconciliation.
func (a application) RemoveFailedServer(server *autopilot.Server) {
	a.mutex.Lock()
	delete(a.known, server.ID)
	a.mutex.Unlock()
	if leader, found := a.leader(); found {
		// After a failure, autopilot removes it as a server that the application does not know.
		go leader.autopilot.RemoveServer(server.ID)
	}
}

// target limits a promoter to this many healthy voters.
type target struct {
	autopilot.Promoter
	voters int
}

func (t target) CalculatePromotionsAndDemotions(config *autopilot.Config, state *autopilot.State) autopilot.RaftChanges {
	healthy := 0
	for _, server := range state.Servers {
		if server.HasVotingRights() && server.Health.Healthy {
			healthy++
		}
	}
	var changes autopilot.RaftChanges
	for _, id := range t.Promoter.CalculatePromotionsAndDemotions(config, state).Promotions {
		if healthy+len(changes.Promotions) < t.voters {
			changes.Promotions = append(changes.Promotions, id)
		}
	}
	return changes
}
