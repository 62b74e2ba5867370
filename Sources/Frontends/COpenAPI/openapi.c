#include "openapi.h"

// Clang supports #embed in every C dialect, but the extension warning's name varies by version.
#pragma clang diagnostic push
#pragma clang diagnostic ignored "-Wunknown-warning-option"
#pragma clang diagnostic ignored "-Wc23-extensions"
static const unsigned char document[] = {
#embed "openapi.json"
};
#pragma clang diagnostic pop

const unsigned char *roost_openapi_start(void) { return document; }

size_t roost_openapi_byte_count(void) { return sizeof document; }
