#include "api/method_table.h"
