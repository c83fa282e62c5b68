package keyrumtest

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// turnTimeout limits a test's wait for the explorer's cluster, whose user may itself be waiting for this test.
var turnTimeout = 2 * time.Minute

// The explorer has one cluster, on which tests take turns. A subtest cannot wait until its parent ends, so it shares the
// parent's turn and state, and takes turns with its siblings.
var turns = struct {
	sync.Mutex
	// holders are the tests whose turn it is, outermost first.
	holders []*Cluster
	// changed is closed and replaced when a turn ends.
	changed chan struct{}
}{changed: make(chan struct{})}

// attach begins the test on the cluster of "keyrum lab explore".
func (c *Cluster) attach(readyFile string) error {
	c.server = &server{}
	if err := c.server.readReadyFile(readyFile); err != nil {
		return fmt.Errorf("%w: unset KEYRUM_EXPLORE_READY_FILE outside `keyrum lab explore`", err)
	}
	if hasFlag(c.options.flags, "--seed-file") && !c.server.Seeded {
		return errors.New("the test needs seed files, but the explorer has none: pass --seed-file to `keyrum lab explore`")
	}
	preventCaching(readyFile)

	if err := c.waitForTurn(); err != nil {
		return err
	}
	c.t.Cleanup(c.endTurn)
	return c.begin()
}

func (c *Cluster) isExplored() bool { return c.server.lifeline == nil }

func (c *Cluster) waitForTurn() error {
	for {
		holder, changed := c.tryTurn()
		if holder == nil {
			return nil
		}
		select {
		case <-changed:
		case <-time.After(turnTimeout):
			return fmt.Errorf("%s has kept the explorer's only cluster for %v: call t.Parallel before keyrumtest.New, "+
				"or explore each test alone with KEYRUM_EXPLORE=1", holder.t.Name(), turnTimeout)
		}
	}
}

// tryTurn begins the test's turn. If that is not possible, it returns the holder and a channel on which to wait.
func (c *Cluster) tryTurn() (*Cluster, <-chan struct{}) {
	turns.Lock()
	defer turns.Unlock()
	if count := len(turns.holders); count > 0 {
		holder := turns.holders[count-1]
		if !strings.HasPrefix(c.t.Name()+"/", holder.t.Name()+"/") {
			return holder, turns.changed
		}
		c.parent = holder
	}
	turns.holders = append(turns.holders, c)
	return nil, nil
}

func (c *Cluster) endTurn() {
	turns.Lock()
	defer turns.Unlock()
	turns.holders = slices.DeleteFunc(turns.holders, func(holder *Cluster) bool { return holder == c })
	close(turns.changed)
	turns.changed = make(chan struct{})
}
