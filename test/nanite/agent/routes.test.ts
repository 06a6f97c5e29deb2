import t from 'tap'
import { Actor } from '../../../lib/nanite/index.js'
import { ActorRoutes } from '../../../lib/nanite/agent/routes.js'

class Foo extends Actor {
  static expose: unknown = ['bar', 'bar', 'index']
  bar(): void {}
  index(): void {}
}

t.test('routes to the actor with the longest prefix, and defaults to its index method', async (t) => {
  const [foo, namespaced, plain] = [new Foo(), new Foo(), new Foo()]
  const routes = new ActorRoutes()
  routes.register(foo)
  routes.register(namespaced, 'foo/baz')
  routes.register(plain, '/rack//')
  const prefixes = ['/foo', '/foo/baz', '/rack']
  t.strictSame(
    routes.services,
    prefixes.flatMap((prefix) => [`${prefix}/bar`, `${prefix}/index`]),
  )
  const led = (route: string): unknown => {
    const action = routes.find(route)
    return action && [action.actor, action.method]
  }
  t.strictSame(led('/foo/bar'), [foo, 'bar'])
  t.strictSame(led('/foo'), [foo, 'index'])
  t.strictSame(led('//foo//index/'), [foo, 'index'])
  t.strictSame(led('/foo/baz/bar'), [namespaced, 'bar'])
  t.strictSame(led('/foo/baz'), [namespaced, 'index'])
  t.strictSame(led('/rack/bar'), [plain, 'bar'])
  for (const none of ['/', '', '/bar', '/foo/none', '/foo/baz/none', '/foo/constructor', '/foo/request']) {
    t.equal(led(none), undefined, none)
  }
})

t.test('registering an actor replaces an earlier one with the same prefix', async (t) => {
  const routes = new ActorRoutes()
  const other = new Foo()
  routes.register(new Foo())
  routes.register(other)
  t.strictSame(routes.services, ['/foo/bar', '/foo/index'])
  t.equal(routes.find('/foo')?.actor, other)
})

t.test("rejects an actor whose expose or on_exception doesn't name its methods, and registers nothing", async (t) => {
  class Base extends Actor {
    text = 'no method'
    'a/b'(): void {}
    right(): void {}
  }
  const routes = new ActorRoutes()
  const create = (statics: object): Actor => new (Object.assign(class Wrong extends Base {}, statics))()
  for (const name of ['nothing', 'text', 'request', 'a/b', '__proto__']) {
    const message = `each name in expose of Wrong must be one of its methods, got "${name}"`
    t.throws(() => routes.register(create({ expose: ['right', name] })), { code: 'ERR_OPTION', message })
  }
  for (const on_exception of ['nothing', 5]) {
    const actor = create({ expose: ['right'], on_exception })
    t.throws(() => routes.register(actor), { code: 'ERR_OPTION', message: /^on_exception of Wrong must be/ })
  }
  const withoutStatic = Object.assign(create({}), { expose: ['right'] })
  t.throws(() => routes.register(withoutStatic), { code: 'ERR_OPTION', message: /static expose/ })
  t.strictSame(routes.services, [])
  routes.register(create({ expose: ['right'], on_exception: null }), null as never)
  t.strictSame(routes.services, ['/wrong/right'])
})

t.test('rejects a non-actor, an empty prefix and an invalid expose list', async (t) => {
  const routes = new ActorRoutes()
  for (const none of [undefined, null, {}, Foo, 'Foo', new Date()]) {
    const message = /^actor must be an instance of a class that extends Actor, got /
    t.throws(() => routes.register(none), { code: 'ERR_OPTION', message })
  }
  t.throws(() => routes.register(new (class extends Actor {})()), { code: 'ERR_KEY' })
  t.throws(() => routes.register(new Foo(), ''), { code: 'ERR_KEY' })
  class Odd extends Foo {
    static override expose = 5
  }
  const message = 'expose of Odd must be an array of strings, got 5'
  t.throws(() => routes.register(new Odd()), { code: 'ERR_OPTION', message })
  class One extends Foo {
    static override expose = 'bar'
  }
  routes.register(new One())
  t.strictSame(routes.services, ['/one/bar'], 'a single name needs no array')
})
