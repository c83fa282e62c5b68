package orders

import (
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/kms"
	"keyrum/keyrumtest"
)

func requireRole(t *testing.T, k *keyrumtest.Cluster, client *kms.Client) {
	t.Helper()
	_, err := Seal(t.Context(), "card 4111", client)
	k.Must(err)
	if caller := k.Calls("Encrypt", "")[0].Decision.Principal; !strings.Contains(caller, "role/app") {
		t.Errorf("the caller is %s", caller)
	}
}

// Catches a test that runs as the root user despite its role.
func TestRole(t *testing.T) {
	k := keyrumtest.New(t, keyrumtest.Role("app"))
	requireRole(t, k, Client(k, k.Region))
}

// Catches a session whose credentials do not select its role.
func TestSession(t *testing.T) {
	k := keyrumtest.New(t)
	requireRole(t, k, kms.New(kms.Options{Region: k.Region, BaseEndpoint: &k.Endpoint,
		Credentials: credentials.NewStaticCredentialsProvider(k.Session("app"))}))
}

// Catches variables that do not lead the SDK's default configuration to the cluster and the role.
func TestSetenv(t *testing.T) {
	k := keyrumtest.New(t, keyrumtest.Role("app"))
	k.Setenv()
	settings, err := config.LoadDefaultConfig(t.Context())
	k.Must(err)

	client := kms.NewFromConfig(settings)
	if endpoint := client.Options().BaseEndpoint; endpoint == nil || *endpoint != k.Endpoint {
		t.Fatal("the client would not call the cluster")
	}
	requireRole(t, k, client)
}

// Catches a child's environment that keeps another cluster's variable, or loses an unrelated one.
func TestEnv(t *testing.T) {
	k := keyrumtest.New(t, keyrumtest.Role("app"))
	t.Setenv("KEYRUM_DATA", "stale")
	t.Setenv("ORDERS_COLOR", "red")

	environment := k.Env()
	for entry, want := range map[string]bool{
		"AWS_ENDPOINT_URL_KMS=" + k.Endpoint: true, "ORDERS_COLOR=red": true, "KEYRUM_DATA=stale": false,
	} {
		if slices.Contains(environment, entry) != want {
			t.Errorf("whether the environment has %s should be %t", entry, want)
		}
	}
}
