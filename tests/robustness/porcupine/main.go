// Checks a history with porcupine, a linearizability checker that shares no code with this project.
//
//	checker keys|locks HISTORY.json
//
// It prints "linearizable", or the first key that is not linearizable or could not be decided. For a key
// that is not linearizable it writes porcupine's visualization to HISTORY.json.html.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

const searchTimeout = 2 * time.Minute

// One request and its response. Written values are unique, and "" stands for an absent key.
type operation struct {
	Client   int
	Key      int
	Kind     string // get, put or cas; a deletion is a put of ""
	Value    string // what was read or written
	Expected string // cas: the value that the key must have
	Swapped  bool   // cas: the response
	Call     int64
	Return   *int64 // nil if the outcome is unknown: the write takes effect at any later time, or never
}

// A register with compare-and-set.
var model = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		op := input.(operation)
		switch op.Kind {
		case "get":
			return state == op.Value, state
		case "put":
			return true, op.Value
		case "cas":
			if state == op.Expected {
				return op.Swapped || op.Return == nil, op.Value
			}
			return !op.Swapped, state
		}
		panic("unknown kind of operation: " + op.Kind)
	},
	DescribeOperation: func(input, _ any) string {
		op := input.(operation)
		if op.Kind == "cas" {
			return fmt.Sprintf("cas %q to %q: %t", op.Expected, op.Value, op.Swapped)
		}
		return fmt.Sprintf("%s %q", op.Kind, op.Value)
	},
}

func search(history []operation) (porcupine.CheckResult, porcupine.LinearizationInfo) {
	var operations []porcupine.Operation
	for _, op := range history {
		end := int64(math.MaxInt64 / 2)
		if op.Return != nil {
			end = *op.Return
		}
		operations = append(operations, porcupine.Operation{ClientId: op.Client, Input: op, Call: op.Call, Return: end})
	}
	return porcupine.CheckOperationsVerbose(model, operations, searchTimeout)
}

// Each write with an unknown outcome can double the search. Such a write may never have happened, so a history
// that is linearizable without some of them is linearizable. This drops those whose value no client read.
func withoutUnreadWrites(history []operation) (kept []operation) {
	read := map[string]bool{}
	for _, op := range history {
		if op.Kind == "get" {
			read[op.Value] = true
		}
	}
	for _, op := range history {
		if op.Return != nil || read[op.Value] {
			kept = append(kept, op)
		}
	}
	return kept
}

func check(path string) (string, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	var history []operation
	if err := json.Unmarshal(text, &history); err != nil {
		return "", err
	}
	if len(history) == 0 {
		return "", fmt.Errorf("%s has no operations", path)
	}
	byKey := map[int][]operation{}
	for _, op := range history {
		byKey[op.Key] = append(byKey[op.Key], op)
	}
	for key, part := range byKey {
		if result, _ := search(withoutUnreadWrites(part)); result == porcupine.Ok {
			continue
		}
		switch result, info := search(part); result {
		case porcupine.Illegal:
			return fmt.Sprintf("key %d is not linearizable", key), porcupine.VisualizePath(model, info, path+".html")
		case porcupine.Unknown:
			return fmt.Sprintf("key %d was not decided in %v", key, searchTimeout), nil
		}
	}
	return "linearizable", nil
}

func main() {
	checkers := map[string]func(string) (string, error){"keys": check, "locks": checkLocks}
	if len(os.Args) != 3 || checkers[os.Args[1]] == nil {
		log.Fatal("usage: checker keys|locks HISTORY.json")
	}
	verdict, err := checkers[os.Args[1]](os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(verdict)
}
