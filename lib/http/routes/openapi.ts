import type { Content, Route, Routes } from '../routes.js'

/** The route with an OpenAPI description of all routes. */
export function openapiRoutes(routes: Routes): Route[] {
  return [
    {
      method: 'GET',
      path: '/openapi.json',
      writes: false,
      summary: 'Returns this OpenAPI document.',
      answer: (exchange) => exchange.json(200, describe(routes.all, exchange.root)),
    },
  ]
}

const text = { type: 'string' }

function describe(routes: readonly Route[], root: string): object {
  const paths: Record<string, Record<string, object>> = {}
  /** OpenAPI treats paths as equal if only their parameter names differ. The first names count. */
  const templates = new Map<string, string>()
  for (const route of routes) {
    const given = route.path.replaceAll(/:(\w+)\*?/g, '{$1}')
    const shape = given.replaceAll(/\{\w+\}/g, '{}')
    const path = templates.get(shape) ?? given
    templates.set(shape, path)
    const operations = (paths[path] ??= {})
    operations[route.method.toLowerCase()] = operationOf(route, path)
  }
  const error = { type: 'object', properties: { code: text, message: text }, required: ['code', 'message'] }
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

function operationOf(route: Route, path: string): object {
  const { method, summary, query = [], headers = [], takes, gives = { 200: {} }, writes } = route
  const names = [...path.matchAll(/\{(\w+)\}/g)].map(([, name]) => name ?? '')
  const answers = Object.entries(gives).map(([status, content]) => {
    return [status, { description: 'Done.', ...(content && { content: contentOf(content) }) }]
  })
  return {
    operationId: nameOf(method, path),
    summary,
    parameters: [
      ...names.map((name) => ({ name, in: 'path', required: true, schema: text })),
      ...query.map((name) => ({ name, in: 'query', schema: text })),
      ...headers.map((name) => ({ name, in: 'header', schema: text })),
    ],
    ...(takes && { requestBody: { required: true, content: contentOf(takes) } }),
    ...(writes ? { security: [{ token: [] }] } : {}),
    responses: {
      ...(Object.fromEntries(answers) as object),
      default: {
        description: 'The error.',
        content: { 'application/json': { schema: { $ref: '#/components/schemas/Error' } } },
      },
    },
  }
}

function contentOf({ type = 'application/json', schema = {} }: Content): object {
  return { [type]: { schema } }
}

/** The name of the function in generated clients, such as `postJobsByName` for `POST /jobs/{name}`. */
function nameOf(method: string, path: string): string {
  const words = path.split(/[/.]/).filter((word) => word !== '')
  const named = words.map((word) => (word.startsWith('{') ? `By${capital(word.slice(1, -1))}` : capital(word)))
  return `${method.toLowerCase()}${named.join('') || 'Root'}`
}

function capital(word: string): string {
  return word.charAt(0).toUpperCase() + word.slice(1)
}
