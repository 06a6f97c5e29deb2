import type { BodySpec, Route, RouteTable } from '../routes.js'

/** The route that serves an OpenAPI description of all routes. */
export function openapiRoutes(routes: RouteTable): Route[] {
  return [
    {
      method: 'GET',
      path: '/openapi.json',
      writes: false,
      ignores: ['query', 'headers'],
      summary: 'Returns this OpenAPI document.',
      handler: (exchange) => exchange.json(200, buildDocument(routes.all, exchange.root)),
    },
  ]
}

const stringSchema = { type: 'string' }

function buildDocument(routes: readonly Route[], root: string): object {
  const paths: Record<string, Record<string, object>> = {}
  /**
   * Maps each path without parameter names, such as `/jobs/{}`, to the first path template with that shape. OpenAPI
   * treats paths as identical if only their parameter names differ.
   */
  const templates = new Map<string, string>()
  for (const route of routes) {
    const given = route.path.replaceAll(/:(\w+)\*?/g, '{$1}')
    const shape = given.replaceAll(/\{\w+\}/g, '{}')
    const path = templates.get(shape) ?? given
    templates.set(shape, path)
    const operations = (paths[path] ??= {})
    operations[route.method.toLowerCase()] = buildOperation(route, path)
  }
  const error = {
    type: 'object',
    properties: { code: stringSchema, message: stringSchema },
    required: ['code', 'message'],
  }
  return {
    openapi: '3.1.0',
    info: { title: 'telepathine', version: '1' },
    ...(root !== '' && { servers: [{ url: root }] }),
    paths,
    components: {
      securitySchemes: { token: { type: 'http', scheme: 'bearer' } },
      schemas: { Error: { type: 'object', properties: { error }, required: ['error'] } },
    },
  }
}

function buildOperation(route: Route, path: string): object {
  const { method, summary, query = [], headers = [], requestBody, responses = { 200: {} }, open } = route
  const names = [...path.matchAll(/\{(\w+)\}/g)].map(([, name]) => name ?? '')
  const successResponses = Object.entries(responses).map(([status, content]) => {
    return [status, { description: 'Done.', ...(content && { content: toMediaTypes(content) }) }]
  })
  return {
    operationId: toOperationId(method, path),
    summary,
    parameters: [
      ...names.map((name) => ({ name, in: 'path', required: true, schema: stringSchema })),
      ...query.map(({ name, schema }) => ({ name, in: 'query', schema })),
      ...headers.map(({ name, schema }) => ({ name, in: 'header', schema })),
    ],
    ...(requestBody && { requestBody: { required: true, content: toMediaTypes(requestBody) } }),
    // An open route can still return more with the token, as `/` and `/live` do.
    security: open ? [{}, { token: [] }] : [{ token: [] }],
    responses: {
      ...(Object.fromEntries(successResponses) as object),
      default: {
        description: 'The error.',
        content: { 'application/json': { schema: { $ref: '#/components/schemas/Error' } } },
      },
    },
  }
}

function toMediaTypes({ type = 'application/json', schema = {} }: BodySpec): object {
  return { [type]: { schema } }
}

/** Returns the function name for generated clients, such as `postJobsByName` for `POST /jobs/{name}`. */
function toOperationId(method: string, path: string): string {
  const words = path.split(/[/.]/).filter((word) => word !== '')
  const named = words.map((word) => (word.startsWith('{') ? `By${capitalize(word.slice(1, -1))}` : capitalize(word)))
  return `${method.toLowerCase()}${named.join('') || 'Root'}`
}

function capitalize(word: string): string {
  return word.charAt(0).toUpperCase() + word.slice(1)
}
