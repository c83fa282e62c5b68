// Package orders is the application under test. It encrypts orders with alias/orders, in the first Region that works.
package orders

import (
	"context"
	"errors"
	"os"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/kms"
	"keyrum/keyrumtest"
)

// Client returns a KMS client of the test's cluster that does not retry.
func Client(k *keyrumtest.Cluster, region string) *kms.Client {
	return kms.NewFromConfig(aws.Config{Region: region, BaseEndpoint: &k.Endpoint, RetryMaxAttempts: 1,
		Credentials: credentials.NewStaticCredentialsProvider(k.Credentials())})
}

// Seal encrypts an order with the first client that succeeds. ORDERS_DEFECT=no-failover makes it try only one.
func Seal(ctx context.Context, order string, clients ...*kms.Client) ([]byte, error) {
	if os.Getenv("ORDERS_DEFECT") == "no-failover" {
		clients = clients[:1]
	}

	var failures error
	for _, client := range clients {
		sealed, err := client.Encrypt(ctx, &kms.EncryptInput{KeyId: new("alias/orders"), Plaintext: []byte(order)})
		if err == nil {
			return sealed.CiphertextBlob, nil
		}
		failures = errors.Join(failures, err)
	}
	return nil, failures
}

// Save writes an encrypted order to a file. ORDERS_DEFECT=plaintext makes it write the order itself if KMS fails.
func Save(ctx context.Context, order, file string, client *kms.Client) error {
	sealed, err := Seal(ctx, order, client)
	if err != nil && os.Getenv("ORDERS_DEFECT") == "plaintext" {
		sealed = []byte(order)
	}
	return errors.Join(err, os.WriteFile(file, sealed, 0o600))
}
