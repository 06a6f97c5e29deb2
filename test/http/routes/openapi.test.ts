import { Validator } from '@seriousme/openapi-schema-validator'
import { OpenAPIClientAxios, type Document } from 'openapi-client-axios'
import { Dispatcher } from '../../../lib/work/index.js'
import { ask, served } from '../fixtures/ask.js'
import { long } from '../../fixtures/long.js'

long('the OpenAPI description is valid, and a generated client works', async (t) => {
  const peer = await served(t, { http: { legacy: true } })
  const work = new Dispatcher(peer)
  t.teardown(() => work.stop())
  work.serve('double', ({ n }: { n: number }) => 2 * n)
  const { json } = await ask(peer, '/openapi.json')
  t.match(await new Validator().validate(structuredClone(json) as Record<string, unknown>), { valid: true })
  const client = (await new OpenAPIClientAxios({
    definition: json as Document,
    withServer: { url: `http://${peer.name}` },
  }).init()) as unknown as Record<string, (...values: unknown[]) => Promise<{ status: number; data: unknown }>>
  const { postJobsByName, putStateByKey, getStateByKey } = client
  t.match(await postJobsByName?.('double', { n: 21 }), { status: 200, data: 42 })
  const headers = { 'content-type': 'application/json' }
  t.match(await putStateByKey?.('colour', '"green"', { headers }), { status: 204 })
  t.match(await getStateByKey?.('colour'), { status: 200, data: { value: 'green' } })
})
