# The endpoint, the access key and the CA come from the variables that `synod user create` prints.
provider "aws" {
  region                  = "eu-west-1"
  skip_metadata_api_check = true
  max_retries             = 3
  default_tags {
    tags = { release = var.v, "since-${var.v}" = "yes" }
  }
}

variable "v" {
  description = "1 for the first apply, 2 for the update."
  type        = number
}
