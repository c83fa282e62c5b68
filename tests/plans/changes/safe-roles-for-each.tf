resource "aws_iam_role" "team" {
  for_each           = toset(["red", "blue"])
  name               = each.key
  assume_role_policy = local.trust
}

resource "aws_iam_role_policy" "team" {
  for_each = aws_iam_role.team
  role     = each.value.id
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "kms:Decrypt", Resource = local.keys }]
  })
}
