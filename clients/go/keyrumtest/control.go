package keyrumtest

import (
	"net/url"
	"time"
)

// A Call is a KMS request that the cluster has received. It contains no secrets.
type Call struct {
	// Number is the call's position in the test, from 1.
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
func (c *Cluster) Calls(operation, region string) []Call {
	c.t.Helper()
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
	return log.Calls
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
