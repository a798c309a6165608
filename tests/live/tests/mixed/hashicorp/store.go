package main

import (
	"bytes"
	"encoding/json"
	"os"

	"github.com/hashicorp/raft"
)

// store keeps the log, term and vote in memory, and appends every change to a journal that a restart replays. It
// survives a process crash, but not a power loss.
type store struct {
	*raft.InmemStore
	journal *os.File
}

// change is one line of the journal. Exactly one kind of change is set.
type change struct {
	Entries  []*raft.Log
	From, To uint64
	Name     string
	Value    []byte
	Number   *uint64
}

func open(path string) (*store, error) {
	text, err := os.ReadFile(path)
	if err != nil && !os.IsNotExist(err) {
		return nil, err
	}
	// A kill may have truncated the last line, which was then never acknowledged.
	text = text[:bytes.LastIndexByte(text, '\n')+1]
	memory := raft.NewInmemStore()
	for line := range bytes.Lines(text) {
		var record change
		if err := json.Unmarshal(line, &record); err != nil {
			return nil, err
		}
		if err := record.apply(memory); err != nil {
			return nil, err
		}
	}
	if err := os.WriteFile(path, text, 0o644); err != nil {
		return nil, err
	}
	journal, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0o644)
	return &store{memory, journal}, err
}

func (c *change) apply(memory *raft.InmemStore) error {
	switch {
	case c.Entries != nil:
		return memory.StoreLogs(c.Entries)
	case c.Number != nil:
		return memory.SetUint64([]byte(c.Name), *c.Number)
	case c.Name != "":
		return memory.Set([]byte(c.Name), c.Value)
	}
	return memory.DeleteRange(c.From, c.To)
}

func (s *store) write(record change) error {
	line, err := json.Marshal(record)
	if err != nil {
		return err
	}
	if _, err := s.journal.Write(append(line, '\n')); err != nil {
		return err
	}
	return record.apply(s.InmemStore)
}

func (s *store) StoreLog(entry *raft.Log) error      { return s.StoreLogs([]*raft.Log{entry}) }
func (s *store) StoreLogs(entries []*raft.Log) error { return s.write(change{Entries: entries}) }
func (s *store) DeleteRange(from, to uint64) error   { return s.write(change{From: from, To: to}) }

func (s *store) Set(name, value []byte) error {
	return s.write(change{Name: string(name), Value: value})
}

func (s *store) SetUint64(name []byte, number uint64) error {
	return s.write(change{Name: string(name), Number: &number})
}
