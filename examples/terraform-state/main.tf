# A key, its replica and a role. With its default variable, this module has two mistakes that only a failover reveals.
# Applying it to Keyrum produced terraform.tfstate and plan.json. See docs/tutorials/check-a-terraform-state.md.
# organization.tfstate is a made-up, minimal state of the account's organization, for docs/guides/failover-check.md.

variable "fixed" {
  default = false
}

provider "aws" {
  region = "us-east-1"
}

resource "aws_kms_key" "orders" {
  multi_region = true
}

resource "aws_kms_replica_key" "orders" {
  region          = "eu-west-1"
  primary_key_arn = aws_kms_key.orders.arn
}

resource "aws_kms_alias" "orders" {
  name          = "alias/orders"
  target_key_id = aws_kms_key.orders.key_id
}

resource "aws_kms_alias" "standby" {
  count         = var.fixed ? 1 : 0
  region        = "eu-west-1"
  name          = "alias/orders"
  target_key_id = aws_kms_replica_key.orders.key_id
}

resource "aws_iam_role" "orders" {
  name = "orders"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Principal = { Service = "lambda.amazonaws.com" }, Action = "sts:AssumeRole" }]
  })
}

resource "aws_iam_role_policy" "orders" {
  name = "use-key"
  role = aws_iam_role.orders.name
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = ["kms:Encrypt", "kms:Decrypt", "kms:GenerateDataKey"]
      Resource = var.fixed ? [aws_kms_key.orders.arn, aws_kms_replica_key.orders.arn] : [aws_kms_key.orders.arn]
    }]
  })
}
