// Package cases has tests that the acceptance tests run one by one. Many of them are meant to fail.
package cases

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"testing"
	"time"

	"example/orders"
	"github.com/aws/aws-sdk-go-v2/service/kms"
	"keyrum/keyrumtest"
)

func seal(ctx context.Context, k *keyrumtest.Cluster) error {
	_, err := orders.Seal(ctx, "card 4111", orders.Client(k, k.Region))
	return err
}

func TestIdleFault(t *testing.T) {
	k := keyrumtest.New(t)
	defer k.Fault("answer ThrottlingException Sign").Clear()
	k.Must(seal(t.Context(), k))
}

func TestIdleFaultInSubtest(t *testing.T) {
	k := keyrumtest.New(t)
	t.Run("idle", func(t *testing.T) { k.For(t).Outage("eu-west-1") })
}

func TestMissingAlias(t *testing.T) {
	k := keyrumtest.New(t)
	us, eu := orders.Client(k, "us-east-1"), orders.Client(k, "eu-west-1")
	_, err := eu.DeleteAlias(t.Context(), &kms.DeleteAliasInput{AliasName: new("alias/orders")})
	k.Must(err)
	k.Settle()

	defer k.Outage("us-east-1").Clear()
	if _, err = orders.Seal(t.Context(), "card 4111", us, eu); err != nil {
		eu.ListKeys(t.Context(), &kms.ListKeysInput{}) // The cause is not the last request.
		k.Must(fmt.Errorf("cannot save the order: %v", err))
	}
}

func TestFatalDuringOutage(t *testing.T) {
	k := keyrumtest.New(t)
	defer k.Outage(k.Region).Clear()
	t.Fatal(seal(t.Context(), k))
}

func TestBrokenInvariant(t *testing.T) {
	keyrumtest.New(t).Invariant(func(ctx context.Context) error {
		return errors.Join(ctx.Err(), errors.New("the ledger is short"))
	})
}

func TestSkipAfterAnErrorInMayFail(t *testing.T) {
	keyrumtest.New(t).MayFail(func(t testing.TB) {
		t.Error("the order is missing")
		t.SkipNow()
	})
}

func TestUnknownRole(t *testing.T)    { keyrumtest.New(t, keyrumtest.Role("apq")) }
func TestUnknownSession(t *testing.T) { keyrumtest.New(t).Session("apq") }
func TestUnknownFault(t *testing.T)   { keyrumtest.New(t).Fault("outrage us-east-1") }
func TestMissingSeed(t *testing.T)    { keyrumtest.New(t, keyrumtest.Flags("--seed-file=absent.yaml")) }

// announce prints the endpoint of a cluster that has survived the garbage collector.
func announce(t *testing.T) {
	k := keyrumtest.New(t)
	runtime.GC()
	runtime.GC()
	k.Must(seal(t.Context(), k))
	fmt.Println(k.Endpoint)
}

func TestPanics(t *testing.T) {
	announce(t)
	panic("on purpose")
}

func TestHangs(t *testing.T) {
	announce(t)
	time.Sleep(time.Hour)
}
