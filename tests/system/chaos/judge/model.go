package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/anishathalye/porcupine"
)

// state is what the calls of one group can see.
type state struct {
	keys     []keyValue // Sorted. Never changed in place.
	revision int64      // The highest one that a call has seen or made.
	isOver   bool
}

// endOfRun follows all answered calls. An unknown call that is ordered after it was never applied.
type endOfRun struct{}

// groupModel is etcd's key-value store for the keys of one group. `changes` are the events of these keys that the watches
// have seen. Other keys take revisions too, so the model takes the number of its next revision from `changes`, and accepts
// only a write that makes exactly the events of that revision. That also keeps the search small: an unknown call fits at
// few places.
func groupModel(calls []*call, changes []change, lastRevision int64) porcupine.Model {
	// Without this, every unknown deletion is also tried in place of each answered one, and the search grows exponentially.
	isAcknowledged := map[int64]bool{}
	for _, c := range calls {
		if c.Reply != nil && c.hasWritten() {
			isAcknowledged[c.Reply.Revision] = true
		}
	}
	return porcupine.Model{
		Init: func() any { return state{revision: 1} },
		Step: func(before, input, _ any) (bool, any) {
			s := before.(state)
			next := nextChange(changes, s.revision, lastRevision)
			c, isCall := input.(*call)
			if !isCall {
				return next.Events == nil, state{isOver: true}
			}
			if s.isOver {
				return c.Reply == nil, s
			}
			keys, expected, events := c.apply(s.keys, next.Revision)
			if c.Reply != nil && !expected.matches(c.Reply) {
				return false, s
			}
			if len(events) > 0 {
				isInPlace := c.Reply == nil && !isAcknowledged[next.Revision] || c.Reply != nil && c.Reply.Revision == next.Revision
				return isInPlace && slices.Equal(events, next.Events), state{keys: keys, revision: next.Revision}
			}
			if c.Reply == nil {
				return false, s
			}
			seen := c.Reply.Revision
			return s.revision <= seen && seen < next.Revision, state{keys: keys, revision: seen}
		},
		Equal: func(one, other any) bool {
			a, b := one.(state), other.(state)
			return a.revision == b.revision && a.isOver == b.isOver && slices.Equal(a.keys, b.keys)
		},
		DescribeOperation: func(input, _ any) string { return asJSON(input) },
		DescribeState: func(s any) string {
			return fmt.Sprintf("revision %d: %s", s.(state).revision, asJSON(s.(state).keys))
		},
	}
}

// nextChange returns the first change after the revision, or else one without events after the last revision.
func nextChange(changes []change, after, lastRevision int64) change {
	at, _ := slices.BinarySearchFunc(changes, after+1, func(c change, revision int64) int { return int(c.Revision - revision) })
	if at == len(changes) {
		return change{Revision: lastRevision + 1}
	}
	return changes[at]
}

func (c *call) branch(succeeded bool) []operation {
	if succeeded {
		return c.Success
	}
	return c.Failure
}

// hasWritten returns whether the reply reports a change.
func (c *call) hasWritten() bool {
	for at, o := range c.branch(c.Reply.Succeeded) {
		if o.Kind == "put" || o.Kind == "delete" && at < len(c.Reply.Results) && c.Reply.Results[at].Count > 0 {
			return true
		}
	}
	return false
}

// apply returns the keys after the call, its reply without a revision, and its events.
func (c *call) apply(keys []keyValue, revision int64) (_ []keyValue, r reply, events []keyValue) {
	r.Succeeded = !slices.ContainsFunc(c.Comparisons, func(test comparison) bool { return !test.holds(keys) })
	for _, o := range c.branch(r.Succeeded) {
		from, to := span(keys, o.Key, o.End)
		found := keys[from:to]
		r.Results = append(r.Results, result{Keys: found, Count: len(found)})
		switch o.Kind {
		case "put":
			written := keyValue{Key: o.Key, Value: o.Value, Create: revision, Mod: revision, Version: 1}
			if len(found) > 0 {
				written.Create, written.Version = found[0].Create, found[0].Version+1
			}
			keys, events = slices.Concat(keys[:from], []keyValue{written}, keys[to:]), append(events, written)
		case "delete":
			for _, deleted := range found {
				events = append(events, keyValue{Key: deleted.Key, Mod: revision})
			}
			keys = slices.Concat(keys[:from], keys[to:])
		}
	}
	return keys, r, events
}

// span returns the positions of the keys from `key` to before `end`, or of `key` alone if `end` is empty.
func span(keys []keyValue, key, end string) (from, to int) {
	if end == "" {
		end = key + "\x00"
	}
	byKey := func(kv keyValue, key string) int { return strings.Compare(kv.Key, key) }
	from, _ = slices.BinarySearchFunc(keys, key, byKey)
	to, _ = slices.BinarySearchFunc(keys, end, byKey)
	return from, to
}

// holds treats a missing key as etcd does: its numbers are 0, and no comparison of its value holds.
func (c comparison) holds(keys []keyValue) bool {
	var kv keyValue
	if from, to := span(keys, c.Key, ""); from < to {
		kv = keys[from]
	}
	switch c.Target {
	case "VALUE":
		return kv.Version > 0 && kv.Value == c.Value
	case "VERSION":
		return kv.Version == c.Number
	case "CREATE":
		return kv.Create == c.Number
	case "MOD":
		return kv.Mod == c.Number
	}
	panic("unknown target of a comparison: " + c.Target)
}

func (r reply) matches(other *reply) bool {
	return r.Succeeded == other.Succeeded && slices.EqualFunc(r.Results, other.Results, func(a, b result) bool {
		return a.Count == b.Count && slices.Equal(a.Keys, b.Keys)
	})
}
