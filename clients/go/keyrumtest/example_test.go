package keyrumtest_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"keyrum/keyrumtest"
)

// t stands for the parameter of the test that contains an example.
var t *testing.T

// Catches an example that no longer works. Go itself runs none that needs a test.
func TestExamples(parent *testing.T) {
	for name, example := range map[string]func(){
		"New":       ExampleNew,
		"Fault":     ExampleCluster_Fault,
		"Advance":   ExampleCluster_Advance,
		"Invariant": ExampleCluster_Invariant,
	} {
		parent.Run(name, func(subtest *testing.T) {
			t = subtest
			example()
		})
	}
}

// In these examples, callKMS stands for an AWS client that has k.Endpoint and k.Credentials().
func ExampleNew() {
	k := keyrumtest.New(t)

	defer k.Outage("us-east-1").Clear()
	if callKMS(k, "us-east-1", "CreateKey", `{}`) == nil {
		t.Error("us-east-1 is still up")
	}
	k.Must(callKMS(k, "eu-west-1", "CreateKey", `{}`))
}

func ExampleCluster_Fault() {
	k := keyrumtest.New(t)
	throttle := k.Fault("answer ThrottlingException ListKeys --times 1")

	callKMS(k, k.Region, "ListKeys", `{}`)
	k.Must(callKMS(k, k.Region, "ListKeys", `{}`))

	if calls := k.Calls("ListKeys", ""); len(calls) != 2 || calls[0].Fault != throttle.Number || calls[1].Status != 200 {
		t.Errorf("expected a throttled call and a successful one, but got %+v", calls)
	}
}

func ExampleCluster_Advance() {
	k := keyrumtest.New(t, keyrumtest.Flags("--seed-file=testdata/keys.yaml"))
	const key = `"KeyId": "00000000-0000-4000-8000-000000000001"`
	k.Must(callKMS(k, k.Region, "ScheduleKeyDeletion", `{`+key+`, "PendingWindowInDays": 7}`))

	k.Advance(8 * 24 * time.Hour)

	if callKMS(k, k.Region, "DescribeKey", `{`+key+`}`) == nil {
		t.Error("the key has not been deleted")
	}
}

func ExampleCluster_Invariant() {
	k := keyrumtest.New(t)
	export := filepath.Join(t.TempDir(), "export")
	k.Invariant(func(context.Context) error {
		if text, _ := os.ReadFile(export); strings.Contains(string(text), "card 4111") {
			return errors.New("the export has plaintext")
		}
		return nil
	})

	k.Must(callKMS(k, k.Region, "GenerateRandom", `{"NumberOfBytes": 32}`))
}
