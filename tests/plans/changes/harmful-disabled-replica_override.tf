resource "aws_kms_replica_key" "orders" {
  enabled = false
}
