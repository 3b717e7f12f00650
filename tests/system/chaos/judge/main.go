// Command judge checks with Porcupine that calls of etcd's API are linearizable, and that they made exactly the events that
// watches have seen.
//
//	judge HISTORY.json
//
// It prints a line per finding, and then ends with status 1. For a violation, it writes Porcupine's picture to HISTORY.json.html.
// ../etcd-history.ts describes the fields of the file.
package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

const patience = time.Minute // For one group.

var verdicts = map[porcupine.CheckResult]string{
	porcupine.Illegal: "is not linearizable, or the watches saw another one",
	porcupine.Unknown: "is too complex to check",
}

type (
	history struct {
		Calls  []*call
		Events []keyValue
	}
	call struct {
		Client, Server   int
		Group, Error     string
		Began, Ended     int64
		Comparisons      []comparison
		Success, Failure []operation
		IsRefused        bool
		Reply            *reply
	}
	comparison struct {
		Key, Target, Value string
		Number             int64
	}
	operation struct{ Kind, Key, End, Value string }
	reply     struct {
		Revision  int64
		Succeeded bool
		Results   []result
	}
	result struct {
		Keys  []keyValue
		Count int
	}
	keyValue struct {
		Key, Value           string
		Create, Mod, Version int64
	}
	// change has the events of one revision.
	change struct {
		Revision int64
		Events   []keyValue
	}
)

// judge returns the findings of the first group that has any. `picture` is a path, or empty.
func judge(h history, picture string) []string {
	lastRevision := int64(1)
	for _, event := range h.Events {
		if event.Mod != lastRevision && event.Mod != lastRevision+1 {
			return []string{fmt.Sprintf("the watches saw revision %d after %d", event.Mod, lastRevision)}
		}
		lastRevision = event.Mod
	}
	groups := map[string][]*call{}
	for _, c := range h.Calls {
		groups[c.Group] = append(groups[c.Group], c)
	}
	if len(groups) == 0 {
		return []string{"the history has no calls"}
	}
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		changes := changesOf(h.Events, group)
		model, operations := groupModel(groups[group], changes, lastRevision), operationsOf(groups[group])
		verdict, info := porcupine.CheckOperationsVerbose(model, operations, patience)
		if verdict != porcupine.Ok {
			findings := []string{fmt.Sprintf("the history of %s %s:", group, verdicts[verdict])}
			s, ordered := longestOrder(model, info)
			findings = append(findings, "the longest valid order ends at "+model.DescribeState(s))
			findings = append(findings, explain(groups[group], ordered, nextChange(changes, s.revision, lastRevision))...)
			if picture != "" && porcupine.VisualizePath(model, info, picture) == nil {
				findings = append(findings, "a picture: "+picture)
			}
			return findings
		}
	}
	return nil
}

func changesOf(events []keyValue, group string) (changes []change) {
	for _, event := range events {
		if !strings.HasPrefix(event.Key, group) {
			continue
		}
		if len(changes) == 0 || changes[len(changes)-1].Revision != event.Mod {
			changes = append(changes, change{Revision: event.Mod})
		}
		last := &changes[len(changes)-1]
		last.Events = append(last.Events, event)
	}
	return changes
}

// operationsOf leaves out refused calls, so that no effect of them can be explained. An unknown call never returns.
func operationsOf(calls []*call) (operations []porcupine.Operation) {
	var end int64
	for _, c := range calls {
		end = max(end, c.Ended+1)
	}
	for _, c := range calls {
		o := porcupine.Operation{ClientId: c.Client, Input: c, Call: c.Began, Return: c.Ended}
		if c.Reply == nil {
			o.Return = end + 2
		}
		if !c.IsRefused {
			operations = append(operations, o)
		}
	}
	return append(operations, porcupine.Operation{Input: endOfRun{}, Call: end, Return: end + 1})
}

func longestOrder(model porcupine.Model, info porcupine.LinearizationInfo) (state, map[any]bool) {
	var longest []porcupine.Operation
	for _, order := range info.PartialLinearizationsOperations()[0] {
		if len(order) > len(longest) {
			longest = order
		}
	}
	s, ordered := model.Init(), map[any]bool{}
	for _, o := range longest {
		_, s = model.Step(s, o.Input, nil)
		ordered[o.Input] = true
	}
	return s.(state), ordered
}

// explain names what cannot follow the ordered calls.
func explain(calls []*call, ordered map[any]bool, next change) []string {
	lines := []string{"the next events of the watches: " + asJSON(next.Events)}
	isWatched := func(o operation) bool {
		return o.Kind == "put" && slices.ContainsFunc(next.Events, func(e keyValue) bool { return e.Value == o.Value })
	}
	var first *call
	for _, c := range calls {
		if slices.ContainsFunc(slices.Concat(c.Success, c.Failure), isWatched) {
			lines = append(lines, "their values are from: "+asJSON(c))
		}
		if !ordered[c] && c.Reply != nil && (first == nil || c.Ended < first.Ended) {
			first = c
		}
	}
	if first != nil {
		lines = append(lines, "the first answered call that is left: "+asJSON(first))
	}
	return lines
}

func asJSON(value any) string {
	text, _ := json.Marshal(value)
	return string(text)
}

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: judge HISTORY.json")
		os.Exit(2)
	}
	var h history
	text, err := os.ReadFile(os.Args[1])
	if err == nil {
		err = json.Unmarshal(text, &h)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	if findings := judge(h, os.Args[1]+".html"); findings != nil {
		fmt.Println(strings.Join(findings, "\n"))
		os.Exit(1)
	}
}
