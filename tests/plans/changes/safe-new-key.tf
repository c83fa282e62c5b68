resource "aws_kms_key" "invoices" {
  multi_region = true
}

resource "aws_kms_replica_key" "invoices" {
  provider        = aws.standby
  primary_key_arn = aws_kms_key.invoices.arn
}

resource "aws_kms_alias" "invoices" {
  name          = "alias/invoices"
  target_key_id = aws_kms_key.invoices.key_id
}

resource "aws_kms_alias" "invoices_standby" {
  provider      = aws.standby
  name          = "alias/invoices"
  target_key_id = aws_kms_replica_key.invoices.key_id
}
