package keyrumtest

import (
	"fmt"
	"sync/atomic"
	"testing"
)

// mayFailT is the t of a [Cluster.MayFail] block. It keeps the block's failures apart from all others.
type mayFailT struct {
	testing.TB
	cluster   *Cluster
	location  string
	hasFailed atomic.Bool
	// message is the text of the first failure.
	message atomic.Pointer[string]
}

func (t *mayFailT) Failed() bool { return t.hasFailed.Load() || t.TB.Failed() }

func (t *mayFailT) Fail() {
	t.hasFailed.Store(true)
	t.cluster.failAtEnd()
}

func (t *mayFailT) FailNow() {
	t.TB.Helper()
	t.cluster.stop(object{"kind": "may_fail", "message": t.message.Load(), "location": t.location})
}

func (t *mayFailT) Error(arguments ...any) {
	t.TB.Helper()
	t.Errorf("%s", fmt.Sprintln(arguments...))
}

func (t *mayFailT) Errorf(format string, arguments ...any) {
	t.TB.Helper()
	message := fmt.Sprintf(format, arguments...)
	t.Logf("%s", message)
	t.message.CompareAndSwap(nil, &message)
	t.Fail()
}

func (t *mayFailT) Fatal(arguments ...any) {
	t.TB.Helper()
	t.Error(arguments...)
	t.FailNow()
}

func (t *mayFailT) Fatalf(format string, arguments ...any) {
	t.TB.Helper()
	t.Errorf(format, arguments...)
	t.FailNow()
}
