resource "aws_sns_topic" "done" {
  name = "done"
}

data "aws_iam_policy_document" "report" {
  statement {
    actions   = ["sns:Publish"]
    resources = [aws_sns_topic.done.arn]
  }
  statement {
    actions   = ["kms:Decrypt"]
    resources = [aws_kms_key.orders.arn]
  }
}

resource "aws_iam_role" "report" {
  name               = "report"
  assume_role_policy = local.trust
  dynamic "inline_policy" {
    for_each = data.aws_iam_policy_document.report.json != "" ? [1] : []
    content {
      name   = "report"
      policy = data.aws_iam_policy_document.report.json
    }
  }
}
