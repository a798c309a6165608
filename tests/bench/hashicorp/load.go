package main

import (
	"slices"
	"sync"
	"time"
)

const (
	warmUp       = 300 * time.Millisecond
	errorBackoff = 5 * time.Millisecond
)

type result struct {
	Rate      float64 `json:"rate"`
	P99Ms     float64 `json:"p99_ms"`
	MaxMs     float64 `json:"max_ms"`
	Errors    int     `json:"errors"`
	LastError string  `json:"last_error"`
}

// measure is the closed-loop load generator of load/src/lib.rs. Keep the two in sync.
func measure(clients int, seconds float64, request func() error) result {
	start := time.Now().Add(warmUp)
	end := start.Add(time.Duration(seconds * float64(time.Second)))
	var (
		total     result
		errorLock sync.Mutex
		running   sync.WaitGroup
	)
	latencies := make([][]time.Duration, clients)
	for client := range clients {
		running.Go(func() {
			for sent := time.Now(); sent.Before(end); sent = time.Now() {
				if err := request(); err != nil {
					errorLock.Lock()
					total.Errors++
					total.LastError = err.Error()
					errorLock.Unlock()
					time.Sleep(errorBackoff)
				} else if !sent.Before(start) {
					latencies[client] = append(latencies[client], time.Since(sent))
				}
			}
		})
	}
	running.Wait()
	if all := slices.Concat(latencies...); len(all) > 0 {
		slices.Sort(all)
		percentileMs := func(percent int) float64 { return all[(len(all)-1)*percent/100].Seconds() * 1e3 }
		total.Rate, total.P99Ms, total.MaxMs = float64(len(all))/seconds, percentileMs(99), percentileMs(100)
	}
	return total
}
