package keyrumtest

import (
	"net/url"
	"slices"
	"time"
)

// A Call is a KMS request that the cluster has received. It contains no secrets.
type Call struct {
	// Number is the call's position since [New], from 1.
	Number    uint64
	Operation string
	Region    string
	// Key is the key ID, ARN or alias, as the request names it.
	Key               string
	EncryptionContext map[string]string `json:"encryption_context"`
	// Status is the response's HTTP status, or 0 without a response.
	Status int
	// Error is the name of the error, such as NotFoundException, and Message is its text.
	Error, Message string
	// Fault is the number of the fault that has produced the response, or 0.
	Fault uint64
	// Decision is what the node has used for the call. It is empty if no node has responded.
	Decision struct {
		Principal string
		KeyARN    string `json:"key_arn"`
	}
}

// Calls returns the test's KMS calls, oldest first. An empty operation or Region selects all.
//
// Under the explorer, it fails a subtest that shares its parent's cluster.
func (c *Cluster) Calls(operation, region string) []Call {
	c.t.Helper()
	if c.parent != nil && c.isExplored() {
		c.t.Fatal("keyrum: under the explorer, a subtest's calls cannot be told from its parent's: " +
			"call New only in the subtests, or pass keyrumtest.NoExplore() to it")
	}

	query := url.Values{}
	for name, value := range map[string]string{"operation": operation, "region": region} {
		if value != "" {
			query.Set(name, value)
		}
	}

	var log struct {
		Calls   []Call
		Dropped int
		Warning string
	}
	c.check(c.server.send("GET", "calls?"+query.Encode(), nil, &log))
	c.log(log.Warning)
	if log.Dropped > 0 {
		c.t.Fatalf("keyrum: the call log is full and has dropped %d older calls: make fewer in one test", log.Dropped)
	}
	return slices.DeleteFunc(log.Calls, func(call Call) bool { return call.Number <= c.callsBefore })
}

// skipEarlierCalls hides the calls so far from [Cluster.Calls]. It leaves the explorer's list unread, because the explorer
// skips the calls that a test has listed.
func (c *Cluster) skipEarlierCalls() {
	c.t.Helper()
	if c.isExplored() {
		return
	}
	var log struct{ Calls []Call }
	c.check(c.server.send("GET", "calls", nil, &log))
	for _, call := range log.Calls {
		c.callsBefore = max(c.callsBefore, call.Number)
	}
}

// Settle waits until all writes have reached every node and Region, so that a new replica is ready, for example. It
// fails the test during an outage, a lag or a hold of all keys.
func (c *Cluster) Settle() {
	c.t.Helper()
	c.check(c.server.send("POST", "settle", nil, nil))
}

// Advance moves every Region's clock forward by at least a millisecond, and waits for the rotations and deletions that
// become due.
func (c *Cluster) Advance(by time.Duration) {
	c.t.Helper()
	var clocks struct{ Warning string }
	c.check(c.server.send("POST", "clock/advance", object{"by_ms": by.Milliseconds()}, &clocks))
	c.log(clocks.Warning)
}
