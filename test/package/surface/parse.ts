import ts from 'typescript'

/** The surface of one release, as `declarations.ts` and `running.ts` write it. */
export type Surface = ReadonlyMap<string, Module>

/** A door of the package, or a part of the surface that has no types of its own. */
export interface Module {
  /** Where names come from that the module does not declare. */
  readonly imports: ReadonlyMap<string, string>
  readonly declarations: ReadonlyMap<string, Declaration>
}

/** Something that users can name. */
export interface Declaration {
  readonly kind: 'class' | 'interface' | 'type' | 'value'
  readonly parameters: readonly ts.TypeParameterDeclaration[]
  /** Those of the bases included, as far as the surface has them. A type or a value has one, without a name. */
  readonly members: ReadonlyMap<string, Member>
  /** Bases that the surface does not have. */
  readonly bases: readonly ts.ExpressionWithTypeArguments[]
}

/** What a class or an interface has under one name. */
export interface Member {
  /** One for each overload. */
  readonly shapes: readonly Shape[]
  readonly isOptional: boolean
  /** Whether programs cannot set it; methods are not for that. */
  readonly isReadonly: boolean
  /** Default values, as they are listed. */
  readonly defaults: string | undefined
}

/** The type of a member; a method's is that of a function, for which the compiler checks parameters strictly. */
export interface Shape {
  readonly type: string
  /** Arguments that a call must give. */
  readonly arity: number
  readonly node: ts.Node
}

/** Reads a listed surface. */
export function parseSurface(text: string): Surface {
  const file = ts.createSourceFile('surface.d.ts', text, ts.ScriptTarget.Latest, true)
  const modules = file.statements.filter(ts.isModuleDeclaration)
  return new Map(modules.map((module) => [module.name.text, parseModule(module.body as ts.ModuleBlock)]))
}

function parseModule({ statements }: ts.ModuleBlock): Module {
  const imports = new Map(
    statements.filter(ts.isImportDeclaration).flatMap(({ importClause, moduleSpecifier }) => {
      const names = importClause?.namedBindings
      if (!names || !ts.isNamedImports(names)) return []
      const from = moduleSpecifier.getText()
      return names.elements.map((each) => [each.name.text, `import { ${each.getText()} } from ${from}`])
    }),
  )
  const nodes = new Map<string, ts.Statement[]>()
  for (const node of statements) {
    const named = ts.isVariableStatement(node)
      ? node.declarationList.declarations[0]
      : (node as ts.DeclarationStatement)
    const name = named?.name?.getText()
    if (name !== undefined) nodes.set(name, [...(nodes.get(name) ?? []), node])
  }
  const read = new Map<string, Declaration>()
  const declarationOf = (name: string): Declaration | undefined => {
    const found = nodes.get(name)
    const known = read.get(name) ?? (found && parseDeclaration(name, found, declarationOf))
    if (known) read.set(name, known)
    return known
  }
  for (const name of nodes.keys()) declarationOf(name)
  return { imports, declarations: read }
}

function parseDeclaration(
  name: string,
  nodes: readonly ts.Statement[],
  baseOf: (name: string) => Declaration | undefined,
): Declaration {
  const [node] = nodes
  const only = (shapes: readonly Shape[], defaults?: string): ReadonlyMap<string, Member> =>
    new Map([['', { shapes, isOptional: false, isReadonly: true, defaults }]])
  if (node && ts.isTypeAliasDeclaration(node)) {
    return { kind: 'type', parameters: node.typeParameters ?? [], members: only([shapeOf(node.type)]), bases: [] }
  }
  if (node && ts.isVariableStatement(node)) {
    const type = node.declarationList.declarations[0]?.type as ts.TypeNode
    return { kind: 'value', parameters: [], members: only([shapeOf(type)]), bases: [] }
  }
  if (node && ts.isFunctionDeclaration(node)) {
    const functions = nodes.filter(ts.isFunctionDeclaration)
    return { kind: 'value', parameters: [], members: only(functions.map(callShape), defaultsOf(node)), bases: [] }
  }
  const owner = node as ts.ClassDeclaration | ts.InterfaceDeclaration
  const parameters = [...(owner.typeParameters ?? [])]
  const bases = owner.heritageClauses?.flatMap(({ types }) => [...types]) ?? []
  const own = membersOf(owner, typeText(name, parameters))
  const members = new Map(bases.flatMap((base) => [...(baseOf(base.getText())?.members ?? [])]))
  for (const [key, member] of own) members.set(key, member)
  const kind = ts.isClassDeclaration(owner) ? 'class' : 'interface'
  return { kind, parameters, members, bases: bases.filter((base) => !baseOf(base.getText())) }
}

/** `Job<A, T>` */
export function typeText(name: string, parameters: readonly ts.TypeParameterDeclaration[]): string {
  return parameters.length === 0 ? name : `${name}<${parameters.map((each) => each.name.text).join(', ')}>`
}

function membersOf(owner: ts.ClassDeclaration | ts.InterfaceDeclaration, self: string): Map<string, Member> {
  const members = new Map<string, Member>()
  for (const node of owner.members) {
    const { flags, key, shape } = parseMember(node)
    const type = shape.type.replaceAll(/\bthis\b(?!:)/g, self)
    const before = members.get(key)
    // a setter beside a getter
    const isOverload = !ts.isSetAccessor(node) || before === undefined
    members.set(key, {
      shapes: [...(before?.shapes ?? []), ...(isOverload ? [{ ...shape, type }] : [])],
      isOptional: (node as ts.PropertySignature).questionToken !== undefined,
      isReadonly:
        (flags & ts.ModifierFlags.Readonly) !== 0 ||
        !(ts.isPropertySignature(node) || ts.isPropertyDeclaration(node) || ts.isSetAccessor(node)),
      defaults: before?.defaults ?? defaultsOf(node),
    })
  }
  return members
}

function parseMember(node: ts.ClassElement | ts.TypeElement): { flags: ts.ModifierFlags; key: string; shape: Shape } {
  const flags = ts.getCombinedModifierFlags(node)
  if (ts.isConstructorDeclaration(node)) return { flags, key: 'constructor', shape: callShape(node) }
  if (ts.isIndexSignatureDeclaration(node)) {
    return { flags, key: `[${node.parameters[0]?.type?.getText()}]`, shape: shapeOf(node.type) }
  }
  const key = `${flags & ts.ModifierFlags.Static ? 'static ' : ''}${node.name?.getText() ?? '()'}`
  if (ts.isPropertySignature(node) || ts.isPropertyDeclaration(node) || ts.isGetAccessor(node)) {
    return { flags, key, shape: shapeOf(node.type) }
  }
  if (ts.isSetAccessor(node)) return { flags, key, shape: shapeOf(node.parameters[0]?.type) }
  return { flags, key, shape: callShape(node as ts.MethodSignature) }
}

function shapeOf(node: ts.TypeNode | undefined): Shape {
  if (node && ts.isFunctionTypeNode(node)) return callShape(node)
  if (!node) throw new Error('a member without a type')
  return { type: node.getText(), arity: 0, node }
}

function callShape(node: ts.SignatureDeclaration): Shape {
  const list = (nodes: readonly ts.Node[] = []): string => nodes.map((each) => each.getText()).join(', ')
  const parameters = node.typeParameters ? `<${list(node.typeParameters)}>` : ''
  // a pattern may not be optional in the type of a function
  const values = node.parameters.map((each, i) =>
    ts.isIdentifier(each.name) ? each.getText() : `given${i}${each.questionToken ? '?' : ''}: ${each.type?.getText()}`,
  )
  return {
    type: `${parameters}(${values.join(', ')}) => ${node.type?.getText() ?? 'void'}`,
    arity: node.parameters.filter(
      (each) => !each.questionToken && !each.dotDotDotToken && each.name.getText() !== 'this',
    ).length,
    node,
  }
}

function defaultsOf(node: ts.Node): string | undefined {
  const text = node.getSourceFile().text.slice(node.end).split('\n', 1)[0]
  return /^;? \/\/ default (.*)$/.exec(text ?? '')?.[1]
}
