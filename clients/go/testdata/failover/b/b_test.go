package b

import (
	"testing"

	"example/failover"
)

// Catches a cluster that tests of one package, or of several, share.
func TestFailover(t *testing.T) { failover.Run(t) }
