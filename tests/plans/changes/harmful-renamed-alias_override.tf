resource "aws_kms_alias" "standby" {
  name = "alias/orders-standby"
}
