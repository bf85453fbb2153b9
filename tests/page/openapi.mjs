// Whether the document on standard input is valid OpenAPI 3.1. Prints what is wrong, and ends with 1 then.
import { createRequire } from 'node:module'
import { json } from 'node:stream/consumers'

const { resolve } = createRequire(new URL('../../programs/page/package.json', import.meta.url))
const { Validator } = await import(resolve('@seriousme/openapi-schema-validator'))
const validator = new Validator()
const result = await validator.validate(await json(process.stdin))
for (const fault of [result.errors ?? []].flat()) console.log(`# ${fault.instancePath ?? ''}: ${fault.message ?? fault}`)
process.exit(result.valid && validator.version === '3.1' ? 0 : 1)
