// Package cached has the test whose result the acceptance tests look for in Go's cache.
package cached

import (
	"testing"

	"keyrum/keyrumtest"
)

// It fails if the deployment has no role named app.
func TestTheRoleExists(t *testing.T) {
	keyrumtest.New(t, keyrumtest.Role("app"))
}
