resource "aws_iam_role" "audit" {
  name               = "audit"
  assume_role_policy = local.trust
}

resource "aws_kms_grant" "audit" {
  key_id            = aws_kms_key.orders.key_id
  grantee_principal = aws_iam_role.audit.arn
  operations        = ["Decrypt"]
}
