package main

import (
	"encoding/json"
	"fmt"
	"os"

	"github.com/anishathalye/porcupine"
)

const lockClients = 4

// One operation on a single lock. Each client has one session at a time, and numbers them from 1.
type lockOperation struct {
	Client       int
	Session      int
	Kind         string // acquire, release, destroy or read
	Result       string // true, false or unknown; for a read, "HOLDER LOCKINDEX"
	Call, Return int64
}

type lockState struct {
	holder    string // CLIENT/SESSION, or "" if the lock is free
	lockIndex int
	destroyed [lockClients]int // each client's last destroyed session
}

// A write with an unknown outcome lasts until its session is destroyed. Ordered after that, it has no effect.
func stepLock(before, input, _ any) (bool, any) {
	state, op := before.(lockState), input.(lockOperation)
	session := fmt.Sprintf("%d/%d", op.Client, op.Session)
	holds, succeeds := state.holder == session, false
	switch op.Kind {
	case "read":
		return op.Result == fmt.Sprintf("%s %d", state.holder, state.lockIndex), state
	case "acquire":
		if state.holder == "" && op.Session > state.destroyed[op.Client] {
			state.holder = session
			state.lockIndex++
		}
		succeeds = state.holder == session
	case "destroy":
		state.destroyed[op.Client] = op.Session
		fallthrough
	case "release":
		if holds {
			state.holder = ""
		}
		succeeds = holds || op.Kind == "destroy"
	default:
		panic("unknown kind of operation: " + op.Kind)
	}
	return op.Result == "unknown" || op.Result == fmt.Sprint(succeeds), state
}

func checkLocks(path string) (string, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	var history []lockOperation
	if err := json.Unmarshal(text, &history); err != nil {
		return "", err
	}
	var operations []porcupine.Operation
	for _, op := range history {
		operations = append(operations, porcupine.Operation{ClientId: op.Client, Input: op, Call: op.Call, Return: op.Return})
	}
	model := porcupine.Model{Init: func() any { return lockState{} }, Step: stepLock}
	switch porcupine.CheckOperationsTimeout(model, operations, searchTimeout) {
	case porcupine.Ok:
		return "linearizable", nil
	case porcupine.Illegal:
		return "the lock is not linearizable", nil
	}
	return fmt.Sprintf("the lock was not decided in %v", searchTimeout), nil
}
