resource "aws_kms_key" "uploads" {
  description = "Uploads"
}

resource "aws_iam_role" "uploads" {
  name               = "uploads"
  assume_role_policy = local.trust
}

data "aws_iam_policy_document" "uploads" {
  statement {
    actions   = ["kms:Decrypt"]
    resources = [aws_kms_key.uploads.arn]
  }
}

resource "aws_iam_role_policy" "uploads" {
  role   = aws_iam_role.uploads.id
  policy = data.aws_iam_policy_document.uploads.json
}
