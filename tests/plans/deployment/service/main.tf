# A service's role, which may use the given keys.

variable "name" {}
variable "trust" {}
variable "keys" {}

resource "aws_iam_role" "this" {
  name               = var.name
  assume_role_policy = var.trust
}

resource "aws_iam_policy" "keys" {
  name = "${var.name}-keys"
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = ["kms:Encrypt", "kms:Decrypt"], Resource = var.keys }]
  })
}

resource "aws_iam_role_policy_attachment" "keys" {
  role       = aws_iam_role.this.name
  policy_arn = aws_iam_policy.keys.arn
}
