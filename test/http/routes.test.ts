import t from 'tap'
import { RouteTable, getRouteTable, type Route } from '../../lib/http/routes.js'
import { Telepathine } from '../../lib/index.js'
import { getPeerPort } from '../../lib/peer/port.js'

const route = (method: Route['method'], path: string): Route => ({
  method,
  path,
  writes: false,
  summary: '',
  handler: () => undefined,
})

t.test('a path is matched to its route and parameters', async (t) => {
  const routes = new RouteTable()
  const [get, put, app, dotted] = [
    route('GET', '/state/:key*'),
    route('PUT', '/state/:key*'),
    route('POST', '/apps/:dir/:worker'),
    route('GET', '/a.b'),
  ] as const
  routes.add([get, put, app, dotted])
  t.match(routes.find('GET', '/state/a/b%20c'), { route: get, parameters: new Map([['key', 'a/b%20c']]) })
  t.match(routes.find('HEAD', '/state/a'), { route: get })
  t.match(routes.find('POST', '/apps/x/y'), {
    route: app,
    parameters: new Map([
      ['dir', 'x'],
      ['worker', 'y'],
    ]),
  })
  t.strictSame(routes.find('POST', '/apps/x/y/z'), { allowed: [] })
  t.strictSame(routes.find('GET', '/state/'), { allowed: [] })
  t.strictSame(routes.find('GET', '/aXb'), { allowed: [] }, 'a dot matches only itself')
  t.strictSame(routes.find('DELETE', '/state/x'), { allowed: ['GET', 'HEAD', 'PUT'] })
})

t.test('each peer has its own routes, which can be removed', async (t) => {
  const [one, other] = [getPeerPort(new Telepathine(1)), getPeerPort(new Telepathine(2))]
  const off = getRouteTable(one).add([route('GET', '/x')])
  t.equal(getRouteTable(one).all.length, 1)
  t.equal(getRouteTable(other).all.length, 0)
  off()
  t.equal(getRouteTable(one).all.length, 0)
})
