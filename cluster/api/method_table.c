#include "cluster/api/method_table.h"
