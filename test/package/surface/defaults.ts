import ts from 'typescript'

/**
 * Finds default values for the API snapshot. Parameter defaults come from the source code, and option defaults from doc
 * comments.
 */
export class Defaults {
  readonly #sources: ts.Program
  readonly #sourceOf: (path: string) => string

  constructor(sources: ts.Program, sourceOf: (path: string) => string) {
    this.#sources = sources
    this.#sourceOf = sourceOf
  }

  /** Whether a declaration belongs to this project rather than to a dependency. */
  knows(declaration: ts.Node): boolean {
    return this.#source(declaration) !== undefined
  }

  /**
   * Formats a member's defaults, such as `durationMS 20000, buffer false` for a function or `1,000` for an option.
   * Returns an empty string if there are none.
   */
  of(node: ts.ClassElement | ts.TypeElement | ts.FunctionDeclaration): string {
    const name = node.name?.getText() ?? (ts.isConstructorDeclaration(node) ? 'constructor' : undefined)
    const owner = ts.isFunctionDeclaration(node) ? undefined : (node.parent as ts.ClassDeclaration).name?.text
    const found: string[] = []
    const visit = (each: ts.Node): void => {
      if (ts.isClassDeclaration(each) || ts.isInterfaceDeclaration(each)) {
        if (each.name?.text === owner) ts.forEachChild(each, visit)
        return
      }
      const itsName = ts.isConstructorDeclaration(each) ? 'constructor' : (each as ts.PropertySignature).name?.getText()
      if (itsName !== name) return
      if (ts.isPropertySignature(each)) found.push(...documented(each))
      else if (ts.isFunctionLike(each)) found.push(...each.parameters.flatMap((parameter) => this.#initial(parameter)))
    }
    const source = this.#source(node)
    if (source) ts.forEachChild(source, visit)
    return found.join(', ')
  }

  #source(node: ts.Node): ts.SourceFile | undefined {
    return this.#sources.getSourceFile(this.#sourceOf(node.getSourceFile().fileName))
  }

  #initial({ name, initializer }: ts.ParameterDeclaration): string[] {
    const type = initializer && this.#sources.getTypeChecker().getTypeAtLocation(initializer)
    const isLiteral = type && (type.isLiteral() || (type.flags & ts.TypeFlags.BooleanLiteral) !== 0)
    return isLiteral ? [`${name.getText()} ${this.#sources.getTypeChecker().typeToString(type)}`] : []
  }
}

/** Extracts the default value from an option's doc comment. */
function documented(node: ts.PropertySignature): string[] {
  const text = ts
    .getJSDocCommentsAndTags(node)
    .map(({ comment }) => ts.getTextOfJSDocComment(comment) ?? '')
    .join(' ')
  const stated = /\bdefault:? (?:is )?(`[^`]+`|\d[\d,.]*\b(?! `)(?: [KMG]iB)?|true|false|none|never)/i
  const [, value] = stated.exec(text.replaceAll(/\s+/g, ' ')) ?? []
  return value === undefined ? [] : [value.replaceAll('`', '')]
}
