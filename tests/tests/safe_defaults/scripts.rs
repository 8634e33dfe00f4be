//! JavaScript and Python handlers do what their code says, or fail and say why.
