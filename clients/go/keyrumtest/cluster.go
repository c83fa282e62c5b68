// Package keyrumtest gives each Go test a private Keyrum cluster, which emulates AWS KMS and its failures.
//
// [New] returns a cluster with the keys and roles of the nearest keyrum.toml. The package runs the binary that
// KEYRUM_BIN names, or else keyrum from the PATH. It imports no AWS SDK, and changes no client: give your clients the
// cluster's endpoint and credentials, or call [Cluster.Setenv] before you create them.
//
// A method that cannot do its work stops the test, so call methods from the test's goroutine, as with t.Fatal.
//
// # Exploring
//
// With KEYRUM_EXPLORE=1, each test that passes is rerun with one KMS failure at a time, and fails unless the
// exploration passes. Any other value holds flags of "keyrum lab explore", quoted as in a shell. Use [NoExplore] for a
// test with nothing to explore, and raise -timeout for a large package.
//
// Even correct code fails under a lasting fault, so pass errors to [Cluster.Must], put assertions that only expect
// success in [Cluster.MayFail], and state what must always hold with [Cluster.Invariant].
package keyrumtest

import (
	"cmp"
	"os"
	"strings"
	"sync/atomic"
	"testing"
)

// A Cluster is one test's view of a Keyrum cluster.
type Cluster struct {
	// Endpoint is the URL for the test's AWS clients, in all Regions.
	Endpoint string
	// Region is the default Region.
	Region string
	// Regions are the Regions that ran when the test began.
	Regions []string

	t           testing.TB
	server      *server
	options     options
	number      uint64
	credentials credentials
	// parent is the open test whose cluster this one shares.
	parent *Cluster
	// callsBefore is the number of the last call before a subtest began.
	callsBefore uint64

	// mustFail is whether the test has to fail when it ends. See [Cluster.stop].
	mustFail atomic.Bool
	// isFailureReported is whether the cluster already knows why t has failed.
	isFailureReported atomic.Bool
	invariants        atomic.Int32
	mayFailDepth      atomic.Int32
	setupDepth        atomic.Int32
}

type credentials struct {
	AccessKeyID     string `json:"access_key_id"`
	SecretAccessKey string `json:"secret_access_key"`
	SessionToken    string `json:"session_token"`
}

// An Option configures the cluster that [New] returns.
type Option func(*options)

type options struct {
	role      string
	sourceARN string
	flags     []string
	strict    *bool
	noExplore bool
}

// Role makes the test's endpoint and credentials act as an IAM role, given as NAME, ACCOUNT:role/NAME or an ARN. The
// default is KEYRUM_ROLE, or else the root user.
func Role(role string) Option { return func(o *options) { o.role = role } }

// RoleSourceARN sets the aws:SourceArn that the trust policy of the test's role sees, such as a Lambda function's ARN.
func RoleSourceARN(arn string) Option { return func(o *options) { o.sourceARN = arn } }

// Flags adds flags of "keyrum dev", each as one word, such as "--seed-file=testdata/keys.yaml" or "--nodes=3". Paths are
// relative to the package's directory. If you run "keyrum lab explore" yourself, pass it the same flags.
func Flags(flags ...string) Option { return func(o *options) { o.flags = append(o.flags, flags...) } }

// Strict sets whether a fault that affects nothing fails the test. It does by default, unless KEYRUM_STRICT is 0.
func Strict(strict bool) Option { return func(o *options) { o.strict = &strict } }

// NoExplore makes KEYRUM_EXPLORE leave the test out, as it must if the test makes all of its calls under its own fault.
func NoExplore() Option { return func(o *options) { o.noExplore = true } }

// New returns a cluster in its initial state, which no other test uses until this one ends. It reuses an idle cluster,
// or starts one. Clusters stop with the test binary, however that ends.
//
// Call t.Parallel before New, because a test keeps its cluster while it waits for its turn.
func New(t testing.TB, settings ...Option) *Cluster {
	t.Helper()
	c := &Cluster{t: t, options: options{role: os.Getenv("KEYRUM_ROLE"), sourceARN: os.Getenv("KEYRUM_ROLE_SOURCE_ARN")}}
	for _, set := range settings {
		set(&c.options)
	}
	for _, flag := range c.options.flags {
		if !strings.HasPrefix(flag, "--") {
			t.Fatalf("keyrum: %q is not a flag: write each flag and its value as one word, as in --nodes=3", flag)
		}
	}

	// Clean-ups run in reverse order: the test ends, releases its cluster, and is then explored.
	if readyFile := os.Getenv("KEYRUM_EXPLORE_READY_FILE"); readyFile != "" {
		c.check(c.attach(readyFile))
	} else {
		t.Cleanup(c.exploreIfRequested)
		c.check(c.borrow())
	}
	t.Cleanup(c.end)
	return c
}

// For returns the same cluster, in its current state, for a serial subtest. The result's methods stop the subtest
// instead of its parent, its faults end with the subtest, and its calls begin here. A parallel subtest needs [New].
func (c *Cluster) For(t testing.TB) *Cluster {
	t.Helper()
	sub := &Cluster{t: t, server: c.server, options: c.options, parent: c}
	sub.check(sub.begin())
	t.Cleanup(sub.end)
	sub.skipEarlierCalls()
	return sub
}

// Credentials returns the test's credentials, as the arguments of the SDK's credentials.NewStaticCredentialsProvider.
func (c *Cluster) Credentials() (accessKeyID, secretAccessKey, sessionToken string) {
	return c.credentials.AccessKeyID, c.credentials.SecretAccessKey, c.credentials.SessionToken
}

// begin opens the test on its server.
func (c *Cluster) begin() error {
	request := object{"name": c.t.Name(), "language": "go", "from": "initial"}
	if c.parent != nil {
		request["from"] = "current"
	}
	if c.options.role != "" {
		request["role"] = c.options.role
	}
	if c.options.sourceARN != "" {
		request["role_source_arn"] = c.options.sourceARN
	}

	var begun struct {
		Test        uint64
		Endpoint    string
		Regions     []string
		Credentials credentials
	}
	if err := c.server.send("POST", "test/begin", request, &begun); err != nil {
		return err
	}
	c.number, c.Endpoint, c.Regions, c.credentials = begun.Test, begun.Endpoint, begun.Regions, begun.Credentials
	c.Region = cmp.Or(begun.Regions...)
	return nil
}

// end closes the test, and fails it if the cluster says so.
func (c *Cluster) end() {
	c.t.Helper()
	c.reportHiddenFailure()
	outcome := "passed"
	switch {
	case c.hasFailed() || c.mustFail.Load():
		outcome = "failed"
	case c.t.Skipped():
		outcome = "skipped"
	}
	if c.mustFail.Load() && c.parent == nil {
		c.t.Fail()
	}

	var ended struct {
		Passed bool
		Report string
	}
	err := c.server.send("POST", "test/end", object{
		"test":          c.number,
		"outcome":       outcome,
		"invariants":    c.invariants.Load(),
		"strict":        c.options.strict,
		"strict_option": "`keyrumtest.Strict(false)`",
	}, &ended)
	if err != nil {
		c.t.Errorf("keyrum: %v", err)
		return
	}
	c.log(ended.Report)
	if !ended.Passed && outcome != "failed" {
		c.t.Fail()
	}
}

// check stops the test if the package itself has met an error.
func (c *Cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatalf("keyrum: %v", err)
	}
}

// log adds the binary's text to the test's log, unless it is empty.
func (c *Cluster) log(text string) {
	c.t.Helper()
	if text != "" {
		c.t.Log("\n" + strings.TrimRight(text, "\n"))
	}
}
