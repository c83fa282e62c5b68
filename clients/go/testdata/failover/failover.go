// Package failover has the tests that the packages a, b and c run at the same time.
package failover

import (
	"sync"
	"testing"

	"example/orders"
	"keyrum/keyrumtest"
)

// Run runs eight parallel tests. Each loses the Region in which the next one has to succeed, and waits until all
// eight outages have begun. That needs -parallel=8.
func Run(t *testing.T) {
	regions := []string{"us-east-1", "eu-west-1"}
	var outages sync.WaitGroup
	outages.Add(8)
	for i := range 8 {
		lost, standby := regions[i%2], regions[1-i%2]
		t.Run(lost, func(t *testing.T) {
			t.Parallel()
			arrive := sync.OnceFunc(outages.Done)
			defer arrive()
			k := keyrumtest.New(t, keyrumtest.Role("app"))

			defer k.Outage(lost).Clear()
			arrive()
			outages.Wait()
			_, err := orders.Seal(t.Context(), "card 4111", orders.Client(k, lost), orders.Client(k, standby))
			k.Must(err)

			if calls := k.Calls("", ""); len(calls) != 2 || calls[0].Status != 503 || calls[1].Region != standby {
				t.Errorf("expected only this test's two calls, but got %+v", calls)
			}
		})
	}
}
