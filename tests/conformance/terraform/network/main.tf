# The network that is there, and one that is created.

data "aws_availability_zones" "net" {
  state = "available"
  filter {
    name   = "opt-in-status"
    values = ["opt-in-not-required"]
  }
}

data "aws_availability_zone" "net" {
  name = data.aws_availability_zones.net.names[2]
}

data "aws_regions" "net" {}

data "aws_vpc" "net_default" {
  default = true
}

data "aws_subnets" "net_default" {
  filter {
    name   = "vpc-id"
    values = [data.aws_vpc.net_default.id]
  }
}

data "aws_subnet" "net_default" {
  id = data.aws_subnets.net_default.ids[2]
}

data "aws_security_group" "net_default" {
  name   = "default"
  vpc_id = data.aws_vpc.net_default.id
}

data "aws_internet_gateway" "net_default" {
  filter {
    name   = "attachment.vpc-id"
    values = [data.aws_vpc.net_default.id]
  }
}

resource "aws_default_vpc" "net" {}

resource "aws_default_subnet" "net" {
  availability_zone = "eu-west-1c"
}

resource "aws_ec2_tag" "net" {
  resource_id = data.aws_internet_gateway.net_default.id
  key         = "release"
  value       = var.v
}

resource "aws_vpc" "net" {
  cidr_block           = "10.40.0.0/16"
  enable_dns_hostnames = var.v == 1
  tags                 = { Name = "net" }
}

resource "aws_subnet" "net" {
  count                   = 2
  vpc_id                  = aws_vpc.net.id
  cidr_block              = cidrsubnet(aws_vpc.net.cidr_block, 8, count.index)
  availability_zone       = data.aws_availability_zones.net.names[count.index]
  map_public_ip_on_launch = var.v == 1
}

resource "aws_internet_gateway" "net" {
  vpc_id = aws_vpc.net.id
}

resource "aws_route_table" "net" {
  vpc_id = aws_vpc.net.id
  route {
    cidr_block = "0.0.0.0/0"
    gateway_id = aws_internet_gateway.net.id
  }
}

resource "aws_route" "net" {
  route_table_id         = aws_vpc.net.main_route_table_id
  destination_cidr_block = "0.0.0.0/0"
  gateway_id             = aws_internet_gateway.net.id
}

resource "aws_route_table_association" "net" {
  subnet_id      = aws_subnet.net[0].id
  route_table_id = var.v == 1 ? aws_route_table.net.id : aws_vpc.net.main_route_table_id
}

resource "aws_default_security_group" "net" {
  vpc_id = aws_vpc.net.id
}

resource "aws_security_group" "net_edge" {
  name   = "net-edge"
  vpc_id = aws_vpc.net.id
  ingress {
    description      = "release ${var.v}"
    protocol         = "tcp"
    from_port        = 80 * var.v
    to_port          = 80 * var.v
    cidr_blocks      = ["0.0.0.0/0"]
    ipv6_cidr_blocks = ["::/0"]
  }
  ingress {
    protocol        = "icmp"
    from_port       = 8
    to_port         = -1
    self            = true
    security_groups = [aws_default_security_group.net.id]
  }
  egress {
    protocol    = "-1"
    from_port   = 0
    to_port     = 0
    cidr_blocks = ["0.0.0.0/0"]
  }
}

resource "aws_security_group" "net_app" {
  name_prefix = "net-app-"
  vpc_id      = aws_vpc.net.id
}

resource "aws_security_group_rule" "net" {
  security_group_id = aws_security_group.net_app.id
  description       = "release ${var.v}"
  type              = "ingress"
  protocol          = "udp"
  from_port         = 53
  to_port           = 53
  cidr_blocks       = aws_subnet.net[*].cidr_block
}

resource "aws_vpc_security_group_ingress_rule" "net" {
  security_group_id            = aws_security_group.net_app.id
  referenced_security_group_id = aws_security_group.net_edge.id
  ip_protocol                  = "tcp"
  from_port                    = 8080
  to_port                      = 8080 + var.v
}

resource "aws_vpc_security_group_egress_rule" "net" {
  security_group_id = aws_security_group.net_app.id
  description       = "release ${var.v}"
  ip_protocol       = "-1"
  cidr_ipv4         = aws_vpc.net.cidr_block
}

resource "aws_vpc_security_group_rules_exclusive" "net" {
  security_group_id = aws_security_group.net_closed.id
  ingress_rule_ids  = []
  egress_rule_ids   = []
}

resource "aws_security_group" "net_closed" {
  vpc_id = aws_vpc.net.id
}

# A second VPC, whose gateway and main table are resources of their own.
resource "aws_vpc" "parts" {
  cidr_block = "10.41.0.0/16"
}

resource "aws_internet_gateway" "parts" {}

resource "aws_internet_gateway_attachment" "parts" {
  vpc_id              = aws_vpc.parts.id
  internet_gateway_id = aws_internet_gateway.parts.id
}

resource "aws_route_table" "parts" {
  count  = 2
  vpc_id = aws_vpc.parts.id
}

resource "aws_main_route_table_association" "parts" {
  vpc_id         = aws_vpc.parts.id
  route_table_id = aws_route_table.parts[var.v - 1].id
}

data "aws_route" "net" {
  route_table_id         = aws_route.net.route_table_id
  destination_cidr_block = "0.0.0.0/0"
}

data "aws_vpcs" "net" {
  tags = aws_vpc.net.tags
}

data "aws_route_table" "net" {
  subnet_id = aws_route_table_association.net.subnet_id
}

data "aws_route_tables" "net" {
  vpc_id = aws_vpc.net.id
}

data "aws_security_groups" "net" {
  filter {
    name   = "group-name"
    values = [aws_security_group.net_edge.name]
  }
}

data "aws_vpc_security_group_rule" "net" {
  security_group_rule_id = aws_vpc_security_group_ingress_rule.net.id
}

data "aws_vpc_security_group_rules" "net" {
  filter {
    name   = "group-id"
    values = [aws_security_group.net_edge.id]
  }
}

data "aws_network_interfaces" "net" {
  filter {
    name   = "vpc-id"
    values = [aws_vpc.net.id]
  }
}

# A private subnet, with a way out and a default ACL that allows everything.
resource "aws_eip" "net" {
  domain = "vpc"
}

resource "aws_nat_gateway" "net" {
  allocation_id = aws_eip.net.id
  subnet_id     = aws_subnet.net[0].id
}

resource "aws_route_table" "private" {
  vpc_id = aws_vpc.net.id
}

resource "aws_route" "private" {
  route_table_id         = aws_route_table.private.id
  destination_cidr_block = "0.0.0.0/0"
  nat_gateway_id         = aws_nat_gateway.net.id
}

resource "aws_default_network_acl" "net" {
  default_network_acl_id = aws_vpc.net.default_network_acl_id
  ingress {
    rule_no    = 100 * var.v
    action     = "allow"
    protocol   = "-1"
    from_port  = 0
    to_port    = 0
    cidr_block = "0.0.0.0/0"
  }
  ingress {
    rule_no         = 101
    action          = "allow"
    protocol        = "-1"
    from_port       = 0
    to_port         = 0
    ipv6_cidr_block = "::/0"
  }
  egress {
    rule_no    = 100
    action     = "allow"
    protocol   = "-1"
    from_port  = 0
    to_port    = 0
    cidr_block = "0.0.0.0/0"
  }
  lifecycle {
    ignore_changes = [subnet_ids]
  }
}

data "aws_nat_gateway" "net" {
  subnet_id = aws_nat_gateway.net.subnet_id
}

data "aws_eip" "net" {
  id = aws_eip.net.id
}
