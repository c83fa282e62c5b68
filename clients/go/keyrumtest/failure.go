package keyrumtest

// Go does not show a package why a test has failed. So a test hands its errors over, and any other failure is reported
// without a cause.

import (
	"context"
	"fmt"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// The AWS SDK puts these facts into its errors' texts, where they survive even a wrapper that uses %v.
var (
	requestID  = regexp.MustCompile(`RequestID: ([\w-]+)`)
	unanswered = regexp.MustCompile(`operation error .*(StatusCode: 0,|context deadline exceeded)`)
)

// Must stops the test if err is not nil, and logs the cause of the KMS call's failure. The explorer accepts such a failure
// if its own fault has caused the error. Both need err to wrap or to quote the AWS SDK's error.
func (c *Cluster) Must(err error) {
	c.t.Helper()
	if err == nil {
		return
	}
	c.t.Log(err)

	kind := "failure"
	if c.mayFailDepth.Load() > 0 {
		kind = "may_fail"
	}
	texts := chainText(err)
	var ids []string
	for _, match := range requestID.FindAllStringSubmatch(texts, -1) {
		if !slices.Contains(ids, match[1]) {
			ids = append(ids, match[1])
		}
	}
	c.stop(object{
		"kind":        kind,
		"request_ids": ids,
		"unanswered":  unanswered.MatchString(texts),
		"message":     err.Error(),
		"location":    callerLocation(),
	})
}

// MayFail runs assertions that only expect success, with a t of their own. A failure in the block stops the test, but the
// explorer accepts it under a lasting fault.
func (c *Cluster) MayFail(block func(t testing.TB)) {
	c.t.Helper()
	c.mayFailDepth.Add(1)
	defer c.mayFailDepth.Add(-1)

	t := &mayFailT{TB: c.t, cluster: c, location: callerLocation()}
	block(t)
	if t.hasFailed.Load() {
		t.FailNow()
	}
}

// Invariant states a condition that must hold even when KMS fails, such as that no plaintext was stored. The explorer
// clears its fault before the check, and reports an error as harm. State invariants before the test's first KMS call.
//
// The check runs as a clean-up, whatever the test's outcome. It therefore still sees a directory or database that the
// test has created earlier, unless a defer statement removes that.
func (c *Cluster) Invariant(check func(context.Context) error) {
	c.t.Helper()
	location := callerLocation()
	c.invariants.Add(1)
	c.t.Cleanup(func() {
		c.t.Helper()
		c.reportHiddenFailure()
		c.enter("invariants")

		// The test's own context has ended by now.
		if err := check(context.WithoutCancel(c.t.Context())); err != nil {
			name := "the invariant at " + location
			c.t.Errorf("%s does not hold: %v", name, err)
			c.markFailureReported()
			c.report(object{"kind": "invariant", "invariant": name, "message": err.Error(), "location": location})
		}
	})
}

// Setup runs code that only prepares the test, such as CreateKey. The explorer injects no faults into its calls.
func (c *Cluster) Setup(prepare func()) {
	c.t.Helper()
	if c.setupDepth.Add(1) == 1 {
		c.enter("setup")
	}
	defer func() {
		if c.setupDepth.Add(-1) == 0 {
			c.enter("body")
		}
	}()
	prepare()
}

// enter tells the explorer that the test's phase changes.
func (c *Cluster) enter(phase string) {
	c.t.Helper()
	if c.isExplored() {
		c.check(c.server.send("POST", "test/phase", object{"test": c.number, "phase": phase}, nil))
	}
}

// stop reports an error, and ends the test as failed.
//
// Once t has failed, a further t.Error is invisible. A deferred assertion that finds a leak would then hide behind an
// error that the explorer accepts. Under the explorer, the test is therefore only skipped here, and [Cluster.end] fails it.
func (c *Cluster) stop(facts object) {
	c.t.Helper()
	c.reportHiddenFailure()
	facts["cleanup"] = c.t.Context().Err() != nil
	c.report(facts)
	c.failAtEnd()

	if c.isExplored() {
		c.t.SkipNow()
	}
	c.markFailureReported()
	c.t.FailNow()
}

// reportHiddenFailure reports a failure that did not pass through this package. It must precede each change that would
// falsify the report, such as clearing a fault.
func (c *Cluster) reportHiddenFailure() {
	c.t.Helper()
	if c.hasFailed() && !c.isFailureReported.Load() {
		c.markFailureReported()
		c.report(object{"kind": "failure", "message": "The test failed outside Must and MayFail."})
	}
}

// report sends an error's facts to the cluster, and logs its report.
func (c *Cluster) report(facts object) {
	c.t.Helper()
	facts["test"] = c.number
	var response struct{ Report string }
	if err := c.server.send("POST", "test/error", facts, &response); err != nil {
		c.t.Errorf("keyrum: %v", err)
	}
	c.log(response.Report)
}

func (c *Cluster) failAtEnd() {
	for ; c != nil; c = c.parent {
		c.mustFail.Store(true)
	}
}

func (c *Cluster) markFailureReported() {
	for ; c != nil; c = c.parent {
		c.isFailureReported.Store(true)
	}
}

// hasFailed returns whether t has failed or is panicking. Go marks a panic as a failure only after the clean-ups.
func (c *Cluster) hasFailed() bool {
	if c.t.Failed() {
		return true
	}
	callers := make([]uintptr, 32)
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)])
	for {
		frame, more := frames.Next()
		if frame.Function == "runtime.gopanic" || !more {
			return frame.Function == "runtime.gopanic"
		}
	}
}

// chainText returns the texts of an error and of all its causes, one on each line.
func chainText(err error) string {
	var causes []error
	switch wrapper := err.(type) {
	case nil:
		return ""
	case interface{ Unwrap() error }:
		causes = []error{wrapper.Unwrap()}
	case interface{ Unwrap() []error }:
		causes = wrapper.Unwrap()
	}

	texts := []string{err.Error()}
	for _, cause := range causes {
		texts = append(texts, chainText(cause))
	}
	return strings.Join(texts, "\n")
}

// callerLocation returns the FILE:LINE from which the test has called this function's caller.
func callerLocation() string {
	_, file, line, _ := runtime.Caller(2)
	return fmt.Sprintf("%s:%d", strings.TrimPrefix(file, packageDir+"/"), line)
}
