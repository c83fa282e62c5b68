resource "aws_iam_user" "ana" {
  name = "ana"
}

resource "aws_iam_group" "support" {
  name = "support"
}

resource "aws_iam_user_group_membership" "ana" {
  user   = aws_iam_user.ana.name
  groups = [aws_iam_group.support.name]
}

resource "aws_iam_policy" "support" {
  name = "support"
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "kms:Decrypt", Resource = local.keys }]
  })
}

resource "aws_iam_group_policy_attachment" "support" {
  group      = aws_iam_group.support.name
  policy_arn = aws_iam_policy.support.arn
}
