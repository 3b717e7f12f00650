package main

import (
	"slices"
	"strings"
	"testing"
)

// Positions of the calls in correct().
const (
	put = iota
	swap
	read
	unknownDelete
	unknownPut
	lostSwap
)

// correct returns a history with one unknown call that was applied, and one that was not. Another key takes revision 4.
func correct() history {
	a1, a2, b := keyValue{"g/a", "1", 2, 2, 1}, keyValue{"g/a", "2", 2, 3, 2}, keyValue{"g/b", "3", 3, 3, 1}
	all := []operation{{Kind: "range", Key: "g/", End: "g0"}}
	unchanged := []comparison{{Key: "g/a", Target: "MOD", Number: 2}, {Key: "g/b", Target: "VERSION"}}
	putOf := func(key, value string) operation { return operation{Kind: "put", Key: key, Value: value} }
	calls := []*call{
		put:           {Success: []operation{putOf("g/a", "1")}, Reply: &reply{2, true, []result{{}}}},
		swap:          {Comparisons: unchanged, Success: []operation{putOf("g/a", "2"), putOf("g/b", "3")}, Reply: &reply{3, true, []result{{[]keyValue{a1}, 1}, {}}}},
		read:          {Success: all, Reply: &reply{4, true, []result{{[]keyValue{a2, b}, 2}}}},
		unknownDelete: {Success: []operation{{Kind: "delete", Key: "g/a"}}},
		unknownPut:    {Success: []operation{putOf("g/c", "4")}},
		lostSwap:      {Comparisons: unchanged, Success: []operation{putOf("g/a", "5")}, Failure: all, Reply: &reply{5, false, []result{{[]keyValue{b}, 1}}}},
	}
	for at, c := range calls {
		c.Group, c.Began, c.Ended = "g/", int64(10*at), int64(10*at+5)
	}
	return history{calls, []keyValue{a1, a2, b, {"other", "x", 4, 4, 1}, {Key: "g/a", Mod: 5}}}
}

func TestAcceptsCorrectHistories(t *testing.T) {
	for name, vary := range map[string]func(*history){
		"as it is":                            func(*history) {},
		"a refused put without an effect":     func(h *history) { h.Calls[unknownPut].IsRefused = true },
		"an unknown put that is applied late": func(h *history) { h.Events = append(h.Events, keyValue{"g/c", "4", 6, 6, 1}) },
		"an old read during a write": func(h *history) {
			h.Calls[read].Began, h.Calls[read].Reply = 12, &reply{2, true, []result{{h.Events[:1], 1}}}
		},
	} {
		h := correct()
		vary(&h)
		if findings := judge(h, ""); findings != nil {
			t.Errorf("%s: %s", name, findings)
		}
	}
}

func TestRefusesDoctoredHistories(t *testing.T) {
	for name, doctor := range map[string]func(*history){
		"a stale read":                    func(h *history) { h.Calls[read].Reply = &reply{2, true, []result{{h.Events[:1], 1}}} },
		"half of a transaction":           func(h *history) { h.Calls[read].Reply.Results = []result{{h.Events[1:2], 1}} },
		"a wrong count":                   func(h *history) { h.Calls[read].Reply.Results[0].Count = 3 },
		"a wrong version":                 func(h *history) { h.Calls[read].Reply.Results[0].Keys[0].Version = 1 },
		"a read with too low a revision":  func(h *history) { h.Calls[read].Reply.Revision = 2 },
		"a read with too high a revision": func(h *history) { h.Calls[read].Reply.Revision = 5 },
		"a write with a wrong revision":   func(h *history) { h.Calls[swap].Reply.Revision = 4 },
		"a swap despite a comparison":     func(h *history) { h.Calls[swap].Comparisons[1].Number = 1 },
		"a refused write that is applied": func(h *history) { h.Calls[unknownDelete].IsRefused = true },
		"an effect before its call":       func(h *history) { h.Calls[unknownDelete].Began, h.Calls[unknownDelete].Ended = 60, 65 },
		"a lost write":                    func(h *history) { h.Calls[unknownPut].Reply = &reply{6, true, []result{{}}} },
		"a write that is applied twice": func(h *history) {
			h.Events = append(h.Events, keyValue{"g/c", "4", 6, 6, 1}, keyValue{"g/c", "4", 6, 7, 2})
		},
		"an event that the watches missed": func(h *history) { h.Events = slices.Delete(h.Events, 2, 3) },
		"an event that came twice":         func(h *history) { h.Events = slices.Insert(h.Events, 2, h.Events[2]) },
	} {
		h := correct()
		doctor(&h)
		if findings := judge(h, ""); findings == nil || !strings.Contains(findings[0], "not linearizable") {
			t.Errorf("%s: %s", name, findings)
		}
	}
}

func TestRefusesAGapBetweenRevisions(t *testing.T) {
	h := correct()
	h.Events = slices.Delete(h.Events, 3, 4)
	if findings := judge(h, ""); !slices.Equal(findings, []string{"the watches saw revision 5 after 3"}) {
		t.Error(findings)
	}
}
