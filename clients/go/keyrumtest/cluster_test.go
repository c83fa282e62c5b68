package keyrumtest_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"keyrum/keyrumtest"
)

// callKMS sends a KMS request, with a signature that has only the access key and the Region.
func callKMS(k *keyrumtest.Cluster, region, operation, body string) error {
	request, err := http.NewRequest("POST", k.Endpoint, strings.NewReader(body))
	if err != nil {
		return err
	}
	key, _, _ := k.Credentials()
	request.Header.Set("Content-Type", "application/x-amz-json-1.1")
	request.Header.Set("X-Amz-Target", "TrentService."+operation)
	request.Header.Set("X-Amz-Date", "20260101T000000Z")
	request.Header.Set("Authorization", fmt.Sprintf(
		"AWS4-HMAC-SHA256 Credential=%s/20260101/%s/kms/aws4_request, SignedHeaders=host, Signature=%064d", key, region, 0))

	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if text, _ := io.ReadAll(response.Body); response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", operation, text)
	}
	return nil
}

// Catches a new cluster for each test, and state that one test leaves to the next.
func TestAnIdleClusterIsResetAndReused(t *testing.T) {
	const alias = `{"AliasName": "alias/once", "TargetKeyId": "00000000-0000-4000-8000-000000000001"}`
	endpoints := map[string]bool{}
	for range 3 {
		t.Run("", func(t *testing.T) {
			k := keyrumtest.New(t, keyrumtest.Flags("--seed-file=testdata/keys.yaml"), keyrumtest.Strict(false))
			endpoints[k.Endpoint] = true
			k.Must(callKMS(k, k.Region, "CreateAlias", alias))
			k.Fault("answer KMSInternalException")
		})
	}
	if len(endpoints) != 1 {
		t.Errorf("three serial tests have used the clusters %v", endpoints)
	}
}

// Catches a subtest that loses its parent's state or lists its calls, and a fault that outlives its subtest.
func TestASubtestSharesTheCluster(t *testing.T) {
	k := keyrumtest.New(t, keyrumtest.Flags("--seed-file=testdata/keys.yaml"))
	k.Must(callKMS(k, k.Region, "CreateAlias",
		`{"AliasName": "alias/parent", "TargetKeyId": "00000000-0000-4000-8000-000000000001"}`))
	const key = `{"KeyId": "alias/parent"}`

	for range 2 {
		t.Run("", func(t *testing.T) {
			k := k.For(t)
			k.Must(callKMS(k, k.Region, "DescribeKey", key))
			k.Outage(k.Region)
			callKMS(k, k.Region, "DescribeKey", key)
			if calls := k.Calls("", k.Region); len(calls) != 2 || calls[1].Status != 503 {
				t.Errorf("expected only this subtest's two calls, but got %+v", calls)
			}
		})
	}
	if calls := k.Calls("", ""); len(calls) != 5 {
		t.Errorf("expected the calls of the test and its subtests, but got %+v", calls)
	}
}

// Catches a Clear that leaves a node down, because such a fault has no number.
func TestClearBringsBackANode(t *testing.T) {
	k := keyrumtest.New(t)
	for _, fault := range []string{"kill", "pause"} {
		k.Fault(fault + " us-east-1/1").Clear()
		k.Settle()
		k.Must(callKMS(k, "us-east-1", "CreateKey", `{}`))
	}
}
