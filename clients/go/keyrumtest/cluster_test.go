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

// Catches a subtest that loses its parent's state, and a fault that outlives its subtest.
func TestASubtestSharesTheCluster(t *testing.T) {
	k := keyrumtest.New(t)
	k.Must(callKMS(k, k.Region, "ListKeys", `{}`))

	t.Run("outage", func(t *testing.T) {
		k := k.For(t)
		k.Outage(k.Region)
		if callKMS(k, k.Region, "ListKeys", `{}`) == nil || len(k.Calls("", k.Region)) != 2 {
			t.Errorf("expected the parent's call and a failed one, but got %+v", k.Calls("", ""))
		}
	})
	k.Must(callKMS(k, k.Region, "ListKeys", `{}`))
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
