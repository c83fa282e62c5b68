// Package bench has the Go tests whose CPU time one_more_go_test.py measures.
package bench

import (
	"net/http"
	"os"
	"testing"

	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/kms"
	"keyrum/keyrumtest"
)

// roundTrip creates a client, and makes three calls.
func roundTrip(t *testing.T, endpoint string, must func(error)) {
	client := kms.New(kms.Options{Region: "us-east-1", BaseEndpoint: &endpoint,
		Credentials: credentials.NewStaticCredentialsProvider("test", "test", "")})

	key, err := client.CreateKey(t.Context(), &kms.CreateKeyInput{})
	must(err)
	sealed, err := client.Encrypt(t.Context(), &kms.EncryptInput{KeyId: key.KeyMetadata.KeyId, Plaintext: []byte("card 4111")})
	must(err)
	opened, err := client.Decrypt(t.Context(), &kms.DecryptInput{CiphertextBlob: sealed.CiphertextBlob})
	must(err)
	if string(opened.Plaintext) != "card 4111" {
		t.Errorf("the plaintext is %q", opened.Plaintext)
	}
}

func TestKeyrum(t *testing.T) {
	k := keyrumtest.New(t)
	roundTrip(t, k.Endpoint, k.Must)
}

func TestMoto(t *testing.T) {
	must := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	endpoint := "http://127.0.0.1:" + os.Getenv("MOTO_PORT")
	response, err := http.Post(endpoint+"/moto-api/reset", "", nil)
	must(err)
	response.Body.Close()
	if response.StatusCode != http.StatusOK {
		t.Fatal("the reset has status", response.Status)
	}
	roundTrip(t, endpoint, must)
}
