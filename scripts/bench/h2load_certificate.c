/* Preloaded into h2load, which has no option for a client certificate: gives each TLS context the key and
   the certificate in the file $H2LOAD_IDENTITY. A proxy could do that too, but it would be measured as well. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>

/* Declared here, so that OpenSSL's headers are not needed. */
int SSL_CTX_use_certificate_chain_file(void *context, const char *file);
int SSL_CTX_use_PrivateKey_file(void *context, const char *file, int type);
enum { SSL_FILETYPE_PEM = 1 };

void *SSL_CTX_new(const void *method) {
    void *(*original)(const void *) = dlsym(RTLD_NEXT, "SSL_CTX_new");
    void *context = original(method);
    const char *file = getenv("H2LOAD_IDENTITY");
    if (context && (SSL_CTX_use_certificate_chain_file(context, file) != 1 ||
                    SSL_CTX_use_PrivateKey_file(context, file, SSL_FILETYPE_PEM) != 1)) {
        fprintf(stderr, "expected a key and a certificate in %s\n", file);
        exit(1);
    }
    return context;
}
