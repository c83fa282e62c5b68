module "billing" {
  source = "./service"
  name   = "billing"
  trust  = local.trust
  keys   = [aws_kms_key.orders.arn]
}
