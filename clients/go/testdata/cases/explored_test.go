package cases

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"example/orders"
	"keyrum/keyrumtest"
)

func TestSave(t *testing.T) {
	t.Run("one order (v1.0)", func(t *testing.T) {
		k := keyrumtest.New(t, keyrumtest.Role("app"))
		file := filepath.Join(t.TempDir(), "order")
		k.Invariant(func(context.Context) error {
			saved, err := os.ReadFile(file)
			if bytes.Contains(saved, []byte("card 4111")) {
				return errors.New("the file has plaintext")
			}
			return err
		})
		k.Must(orders.Save(t.Context(), "card 4111", file, orders.Client(k, k.Region)))
	})
}

func TestMust(t *testing.T) {
	t.Parallel()
	k := keyrumtest.New(t)
	k.Must(seal(t.Context(), k))
}

func TestMustWithFlags(t *testing.T) {
	k := keyrumtest.New(t, keyrumtest.Flags("--regions=eu-west-1,us-east-1", "--election-timeout=2s"))
	k.Must(seal(t.Context(), k))
}

type opaqueError struct{ cause error }

func (e opaqueError) Error() string { return "try again later" }
func (e opaqueError) Unwrap() error { return e.cause }

func TestMustWithWrappedCause(t *testing.T) {
	k := keyrumtest.New(t)
	if err := seal(t.Context(), k); err != nil {
		k.Must(opaqueError{err})
	}
}

func TestMustWithoutCause(t *testing.T) {
	k := keyrumtest.New(t)
	if seal(t.Context(), k) != nil {
		k.Must(opaqueError{})
	}
}

func TestMustWithDeadline(t *testing.T) {
	k := keyrumtest.New(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	k.Must(seal(ctx, k))
}

func TestMustInSubtests(t *testing.T) {
	t.Parallel()
	k := keyrumtest.New(t)
	t.Run("shared", func(t *testing.T) {
		k := k.For(t)
		k.Must(seal(t.Context(), k))
	})
	t.Run("own", func(t *testing.T) { keyrumtest.New(t, keyrumtest.NoExplore()) })
}

func TestCallsInSubtest(t *testing.T) {
	k := keyrumtest.New(t)
	k.Must(seal(t.Context(), k))
	t.Run("counts", func(t *testing.T) { k.For(t).Calls("", "") })
}

func TestMayFail(t *testing.T) {
	k := keyrumtest.New(t)
	k.MayFail(func(t testing.TB) {
		if seal(t.Context(), k) != nil {
			t.Error("the order was not saved")
		}
	})
}

func TestFatal(t *testing.T) {
	k := keyrumtest.New(t)
	if err := seal(t.Context(), k); err != nil {
		t.Fatal(err)
	}
}

func TestErrorBeforeMust(t *testing.T) {
	k := keyrumtest.New(t)
	err := seal(t.Context(), k)
	if err != nil {
		t.Error("plaintext has leaked")
	}
	k.Must(err)
}

func TestErrorAfterMust(t *testing.T) {
	k := keyrumtest.New(t)
	err := seal(t.Context(), k)
	if err != nil {
		defer t.Error("plaintext has leaked")
	}
	k.Must(err)
}

func TestPanicAfterMust(t *testing.T) {
	k := keyrumtest.New(t)
	err := seal(t.Context(), k)
	if err != nil {
		defer panic("plaintext has leaked")
	}
	k.Must(err)
}

func TestIgnoredError(t *testing.T) {
	seal(t.Context(), keyrumtest.New(t))
}

func TestOnlySetup(t *testing.T) {
	k := keyrumtest.New(t)
	k.Setup(func() {
		k.Setup(func() {})
		k.Must(seal(t.Context(), k))
	})
}
