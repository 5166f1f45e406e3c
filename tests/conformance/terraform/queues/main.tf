# SQS. No queue refers to another, because the provider waits two minutes for each deletion in a chain.

resource "aws_sqs_queue" "work" {
  name                       = "queues-work"
  visibility_timeout_seconds = 30 * var.v
  receive_wait_time_seconds  = 20
}

resource "aws_sqs_queue" "dead" {
  name                      = "queues-dead"
  message_retention_seconds = 1209600
}

resource "aws_sqs_queue" "ordered" {
  name                        = "queues-ordered.fifo"
  fifo_queue                  = true
  content_based_deduplication = var.v == 2
  max_message_size            = 1048576
  sqs_managed_sse_enabled     = true
}

locals {
  with_the_account_at_aws = replace(aws_sqs_queue.dead.arn, "/[0-9]{12}/", "111122223333")
}

resource "aws_sqs_queue_redrive_policy" "work" {
  queue_url      = aws_sqs_queue.work.id
  redrive_policy = jsonencode({ deadLetterTargetArn = var.v == 1 ? aws_sqs_queue.dead.arn : local.with_the_account_at_aws, maxReceiveCount = 3 * var.v })
}

resource "aws_sqs_queue_redrive_allow_policy" "dead" {
  queue_url            = aws_sqs_queue.dead.id
  redrive_allow_policy = var.v == 1 ? jsonencode({ redrivePermission = "allowAll" }) : jsonencode({ redrivePermission = "byQueue", sourceQueueArns = [aws_sqs_queue.work.arn] })
}

resource "aws_sqs_queue_policy" "dead" {
  queue_url = aws_sqs_queue.dead.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Sid       = "Release${var.v}"
      Effect    = "Allow"
      Principal = { Service = "events.amazonaws.com" }
      Action    = "sqs:SendMessage"
      Resource  = aws_sqs_queue.dead.arn
    }]
  })
}

data "aws_sqs_queue" "work" {
  name = aws_sqs_queue.work.name
}

data "aws_sqs_queues" "all" {
  queue_name_prefix = aws_sqs_queue.work.name
}
