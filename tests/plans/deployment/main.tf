# A deployment that survives the loss of either Region. Each file in ../changes is a pull request against it.

variable "region" {
  default = "us-east-1"
}

variable "standby_region" {
  default = "eu-west-1"
}

provider "aws" {
  region = var.region
}

provider "aws" {
  alias  = "standby"
  region = var.standby_region
}

locals {
  keys = [aws_kms_key.orders.arn, aws_kms_replica_key.orders.arn]
  trust = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Principal = { Service = "lambda.amazonaws.com" }, Action = "sts:AssumeRole" }]
  })
}

resource "aws_kms_key" "orders" {
  multi_region = true
}

resource "aws_kms_replica_key" "orders" {
  provider        = aws.standby
  primary_key_arn = aws_kms_key.orders.arn
}

resource "aws_kms_alias" "orders" {
  name          = "alias/orders"
  target_key_id = aws_kms_key.orders.key_id
}

resource "aws_kms_alias" "standby" {
  provider      = aws.standby
  name          = "alias/orders"
  target_key_id = aws_kms_replica_key.orders.key_id
}

module "orders" {
  source = "./service"
  name   = "orders"
  trust  = local.trust
  keys   = local.keys
}
