# Two tiers in a VPC of their own. The balancer may reach the front, and the front may reach the back,
# which it calls by Service Connect.

locals {
  scripts = {
    back  = "echo release ${var.v} of the shop >index.html"
    front = ">index.html; while sleep 1; do busybox wget -qO new http://back:8080 && busybox mv new index.html; done & :"
  }
  callers = { front = "balancer", back = "front" }
}

resource "aws_vpc" "shop" {
  cidr_block = "10.50.0.0/16"
}

resource "aws_default_route_table" "shop" {
  default_route_table_id = aws_vpc.shop.default_route_table_id
}

resource "aws_subnet" "shop" {
  count             = 4
  vpc_id            = aws_vpc.shop.id
  cidr_block        = cidrsubnet(aws_vpc.shop.cidr_block, 4, count.index)
  availability_zone = element(["eu-west-1a", "eu-west-1b"], count.index)
}

resource "aws_security_group" "shop" {
  for_each = toset(["balancer", "front", "back"])
  name     = each.key
  vpc_id   = aws_vpc.shop.id
}

resource "aws_vpc_security_group_ingress_rule" "public" {
  security_group_id = aws_security_group.shop["balancer"].id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "tcp"
  from_port         = 18001
  to_port           = 18001
}

resource "aws_vpc_security_group_ingress_rule" "tier" {
  for_each                     = local.callers
  security_group_id            = aws_security_group.shop[each.key].id
  referenced_security_group_id = aws_security_group.shop[each.value].id
  ip_protocol                  = "tcp"
  from_port                    = 80
  to_port                      = 80
}

resource "aws_vpc_security_group_egress_rule" "inside" {
  for_each          = local.callers
  security_group_id = aws_security_group.shop[each.value].id
  cidr_ipv4         = aws_vpc.shop.cidr_block
  ip_protocol       = "-1"
}

resource "aws_lb" "shop" {
  name                       = "tiers"
  subnets                    = slice(aws_subnet.shop[*].id, 0, 2)
  security_groups            = [aws_security_group.shop["balancer"].id]
  drop_invalid_header_fields = true
}

resource "aws_lb_target_group" "shop" {
  name_prefix                       = "tiers"
  port                              = 80
  protocol                          = "HTTP"
  target_type                       = "ip"
  vpc_id                            = aws_vpc.shop.id
  deregistration_delay              = 1
  load_balancing_cross_zone_enabled = true
  health_check {
    interval          = 5
    timeout           = 4
    healthy_threshold = 2
  }
}

resource "aws_lb_listener" "shop" {
  load_balancer_arn = aws_lb.shop.arn
  port              = 18001
  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.shop.arn
  }
}

resource "aws_service_discovery_http_namespace" "shop" {
  name = "tiers"
}

resource "aws_ecs_cluster" "shop" {
  name = "tiers"
}

resource "aws_ecs_cluster_capacity_providers" "shop" {
  cluster_name       = aws_ecs_cluster.shop.name
  capacity_providers = ["FARGATE", "FARGATE_SPOT"]
}

resource "aws_ecs_task_definition" "tier" {
  for_each                 = local.scripts
  family                   = "tiers-${each.key}"
  requires_compatibilities = ["FARGATE"]
  network_mode             = "awsvpc"
  cpu                      = 256
  memory                   = 512
  container_definitions = jsonencode([{
    name         = "app"
    image        = "synod-test:1"
    command      = ["sh", "-c", "trap exit TERM; cd /dev/shm; ${each.value}; busybox httpd -f & wait"]
    portMappings = [{ name = each.key, containerPort = 80 }]
  }])
}

resource "aws_ecs_service" "tier" {
  for_each              = local.scripts
  name                  = each.key
  cluster               = aws_ecs_cluster.shop.arn
  task_definition       = aws_ecs_task_definition.tier[each.key].arn
  desired_count         = 1
  wait_for_steady_state = true
  capacity_provider_strategy {
    capacity_provider = each.key == "front" ? "FARGATE" : "FARGATE_SPOT"
    weight            = 1
  }
  network_configuration {
    subnets         = slice(aws_subnet.shop[*].id, 2, 4)
    security_groups = [aws_security_group.shop[each.key].id]
  }
  service_connect_configuration {
    enabled   = true
    namespace = aws_service_discovery_http_namespace.shop.arn
    service {
      port_name = each.key
      client_alias {
        dns_name = each.key
        port     = 8080
      }
    }
  }
  dynamic "load_balancer" {
    for_each = each.key == "front" ? [1] : []
    content {
      target_group_arn = aws_lb_target_group.shop.arn
      container_name   = "app"
      container_port   = 80
    }
  }
  depends_on = [aws_ecs_cluster_capacity_providers.shop]
}

data "aws_network_interface" "front" {
  filter {
    name   = "group-id"
    values = aws_ecs_service.tier["front"].network_configuration[0].security_groups
  }
}
