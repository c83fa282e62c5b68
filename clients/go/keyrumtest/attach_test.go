package keyrumtest

import (
	"strings"
	"testing"
	"time"
)

type namedT struct {
	testing.TB
	name string
}

func (t namedT) Name() string { return t.name }

// Catches a subtest that waits for its own parent, and an endless wait for a test that t.Parallel has paused.
func TestTurnsOnTheExplorersCluster(t *testing.T) {
	defer func(usual time.Duration) { turnTimeout = usual }(turnTimeout)
	turnTimeout = time.Millisecond
	parent, subtest, other := &Cluster{t: namedT{name: "TestA"}}, &Cluster{t: namedT{name: "TestA/b"}},
		&Cluster{t: namedT{name: "TestAB"}}

	if parent.waitForTurn() != nil || subtest.waitForTurn() != nil || subtest.parent != parent {
		t.Fatal("a subtest does not share its parent's turn")
	}
	subtest.endTurn()
	if err := other.waitForTurn(); err == nil || !strings.Contains(err.Error(), "TestA has kept") {
		t.Fatalf("expected an error that names TestA, but got %v", err)
	}
	parent.endTurn()
	if err := other.waitForTurn(); err != nil || other.parent != nil {
		t.Fatalf("the turn has not passed on: %v", err)
	}
	other.endTurn()
}
