resource "aws_sns_topic" "done" {
  name = "done"
}

resource "aws_iam_role" "notify" {
  name               = "notify"
  assume_role_policy = local.trust
}

resource "aws_iam_role_policy" "notify" {
  role = aws_iam_role.notify.id
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sns:Publish", Resource = aws_sns_topic.done.arn }]
  })
}
