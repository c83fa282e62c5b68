resource "aws_iam_role" "backup" {
  count              = 1
  name               = "backup"
  assume_role_policy = local.trust
}

data "aws_iam_policy_document" "backup" {
  statement {
    actions   = ["kms:Decrypt"]
    resources = local.keys
    condition {
      test     = "StringEquals"
      variable = "kms:ViaService"
      values   = ["s3.${var.region}.amazonaws.com"]
    }
  }
}

resource "aws_iam_role_policy" "backup" {
  count  = 1
  role   = aws_iam_role.backup[0].id
  policy = data.aws_iam_policy_document.backup.json
}
