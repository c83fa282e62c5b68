resource "aws_iam_role" "mail" {
  name               = "mail"
  assume_role_policy = local.trust
}

resource "aws_iam_policy" "mail" {
  name = "mail"
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "ses:SendEmail", Resource = "*" }]
  })
}

resource "aws_iam_role_policy_attachment" "mail" {
  role       = aws_iam_role.mail.name
  policy_arn = aws_iam_policy.mail.arn
}
