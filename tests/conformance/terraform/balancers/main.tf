# ELBv2. The harness stores the two certificates as secrets.

data "aws_vpc" "default" {
  default = true
}

data "aws_subnets" "default" {
  filter {
    name   = "vpc-id"
    values = [data.aws_vpc.default.id]
  }
  filter {
    name   = "availability-zone"
    values = ["local", "eu-west-1a"]
  }
}

data "aws_secretsmanager_secret" "certificate" {
  count = 2
  name  = "certificate-${count.index}"
}

resource "aws_lb" "http" {
  name                       = "lb-http"
  subnets                    = data.aws_subnets.default.ids
  idle_timeout               = 60 * var.v
  drop_invalid_header_fields = var.v == 2
}

resource "aws_lb" "tcp" {
  name                             = "lb-tcp"
  load_balancer_type               = "network"
  internal                         = true
  enable_cross_zone_load_balancing = var.v == 2
  subnet_mapping {
    subnet_id = data.aws_subnets.default.ids[0]
  }
}

resource "aws_lb_target_group" "http" {
  count                = 2
  name_prefix          = "lb-"
  port                 = 80
  protocol             = "HTTP"
  target_type          = "ip"
  vpc_id               = data.aws_vpc.default.id
  deregistration_delay = var.v
  health_check {
    path    = "/health/${var.v}"
    matcher = "200-299"
  }
  stickiness {
    type        = ["lb_cookie", "app_cookie"][count.index]
    cookie_name = [null, "session"][count.index]
    enabled     = var.v == 2
  }
}

resource "aws_lb_target_group" "tcp" {
  name     = "lb-tcp"
  port     = 5432
  protocol = "TCP"
  vpc_id   = data.aws_vpc.default.id
  health_check {
    protocol = "TCP"
    interval = 15 * var.v
  }
}

resource "aws_lb_target_group_attachment" "outside" {
  target_group_arn = aws_lb_target_group.http[0].arn
  target_id        = "127.0.0.1"
  port             = 18090 + var.v
}

resource "aws_lb_listener" "http" {
  load_balancer_arn = aws_lb.http.arn
  port              = 18080
  default_action {
    type = "redirect"
    redirect {
      port        = 18443
      protocol    = "HTTPS"
      status_code = "HTTP_30${var.v}"
    }
  }
}

resource "aws_lb_listener" "https" {
  load_balancer_arn = aws_lb.http.arn
  port              = 18443
  protocol          = "HTTPS"
  ssl_policy        = var.v == 1 ? "ELBSecurityPolicy-2016-08" : "ELBSecurityPolicy-TLS13-1-2-2021-06"
  certificate_arn   = data.aws_secretsmanager_secret.certificate[0].arn
  default_action {
    type = "fixed-response"
    fixed_response {
      content_type = "text/plain"
      message_body = "release ${var.v}"
      status_code  = 404
    }
  }
}

resource "aws_lb_listener" "tcp" {
  load_balancer_arn = aws_lb.tcp.arn
  port              = 18430 + var.v
  protocol          = "TCP"
  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.tcp.arn
  }
}

resource "aws_lb_listener_certificate" "second" {
  listener_arn    = aws_lb_listener.https.arn
  certificate_arn = data.aws_secretsmanager_secret.certificate[1].arn
}

resource "aws_lb_listener_rule" "canary" {
  listener_arn = aws_lb_listener.https.arn
  priority     = 10 * var.v
  action {
    type = "forward"
    forward {
      target_group {
        arn    = aws_lb_target_group.http[0].arn
        weight = 90
      }
      target_group {
        arn    = aws_lb_target_group.http[1].arn
        weight = 10 * var.v
      }
      stickiness {
        enabled  = false
        duration = 600
      }
    }
  }
  condition {
    host_header {
      values = ["shop.example"]
    }
  }
  condition {
    path_pattern {
      values = ["/v${var.v}/*"]
    }
  }
}

resource "aws_lb_listener_rule" "staff" {
  listener_arn = aws_lb_listener.http.arn
  action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.http[var.v - 1].arn
  }
  condition {
    http_header {
      http_header_name = "X-Staff"
      values           = ["yes"]
    }
  }
  condition {
    http_request_method {
      values = ["GET"]
    }
  }
  condition {
    query_string {
      value = "preview"
    }
  }
  condition {
    source_ip {
      values = ["10.0.0.0/8"]
    }
  }
}

data "aws_lb" "http" {
  name = aws_lb.http.name
}

data "aws_lbs" "tagged" {
  tags = aws_lb.http.tags_all
}

data "aws_lb_hosted_zone_id" "region" {}

data "aws_lb_listener" "https" {
  load_balancer_arn = aws_lb.http.arn
  port              = aws_lb_listener.https.port
}

data "aws_lb_listener_rule" "canary" {
  arn = aws_lb_listener_rule.canary.arn
}

data "aws_lb_target_group" "tcp" {
  name = aws_lb_target_group.tcp.name
}
